"""Helpers that build, alter and describe stored data."""
