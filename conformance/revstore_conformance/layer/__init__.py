"""Checks for layer plugins."""
