"""Tests for a server's start, its hooks and its shutdown."""
