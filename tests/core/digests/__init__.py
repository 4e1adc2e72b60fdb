"""Comparisons of the members' data."""
