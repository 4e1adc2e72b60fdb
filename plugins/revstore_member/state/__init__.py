"""The replicated state and how log entries change it. It has no clock and no I/O."""
