"""Compares the members' data, and reports those that differ (docs/adr/0039)."""
