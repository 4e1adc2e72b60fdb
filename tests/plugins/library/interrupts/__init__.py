"""Tests for stores that are interrupted, forked or never closed."""
