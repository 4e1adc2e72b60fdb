"""The replica: drives a member's consensus, log and state machine."""
