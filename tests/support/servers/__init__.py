"""Helpers that start, fill and observe real servers."""
