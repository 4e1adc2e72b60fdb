"""Consensus checks."""
