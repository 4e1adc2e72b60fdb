"""Tests for applying log entries."""
