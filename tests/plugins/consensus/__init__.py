"""Tests for the consensus plugins."""
