"""Tests for the "encrypt" layer."""
