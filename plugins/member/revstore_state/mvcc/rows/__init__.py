"""The keyspaces, and the format of their rows."""
