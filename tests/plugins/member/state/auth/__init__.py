"""Tests for users, roles and tokens."""
