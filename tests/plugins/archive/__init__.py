"""Tests for continuous backup, and for the listener hook."""
