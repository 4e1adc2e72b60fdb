"""Tests for the replicated state."""
