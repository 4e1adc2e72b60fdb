"""Copies and loads whole keyspaces, for snapshots, backups and restores."""
