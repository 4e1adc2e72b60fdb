"""Damaged data is detected, contained and repaired."""
