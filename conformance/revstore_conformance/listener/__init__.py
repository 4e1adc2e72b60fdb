"""Checks of listeners."""
