"""Tests for the sans-I/O HTTP/2 implementation."""
