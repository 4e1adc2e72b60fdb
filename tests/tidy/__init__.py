"""Automated style checks."""
