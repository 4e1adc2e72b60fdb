"""Exports keys to files, and imports them."""
