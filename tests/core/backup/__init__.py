"""Tests for backup, restore and migration."""
