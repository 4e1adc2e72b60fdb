"""Tests for the member."""
