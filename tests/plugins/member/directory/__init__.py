"""Tests for the data directory: locking, creation and platform support."""
