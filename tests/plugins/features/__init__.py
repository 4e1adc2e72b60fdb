"""Tests for the features."""
