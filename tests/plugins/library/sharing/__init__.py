"""Stores that several processes have open."""
