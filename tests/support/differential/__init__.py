"""Runs the same operations on two servers, and compares the responses."""
