"""Tests for the embedded store."""
