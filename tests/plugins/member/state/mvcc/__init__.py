"""Tests for the multi-version store."""
