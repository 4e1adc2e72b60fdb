"""Injects faults, generates load, and verifies the history."""
