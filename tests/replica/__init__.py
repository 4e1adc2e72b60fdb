"""Replica tests."""
