"""Listeners that follow the changes."""
