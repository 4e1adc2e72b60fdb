"""Tests for automatic membership."""
