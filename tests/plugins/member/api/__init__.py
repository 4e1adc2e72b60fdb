"""Tests for the API services."""
