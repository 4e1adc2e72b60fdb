"""Writes, reads and installs the snapshots that members send each other."""
