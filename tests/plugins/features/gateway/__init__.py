"""Tests for the JSON gateway."""
