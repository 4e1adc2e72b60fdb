"""Applies committed log entries to the store."""
