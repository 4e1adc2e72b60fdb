"""Builders and random generators of requests."""
