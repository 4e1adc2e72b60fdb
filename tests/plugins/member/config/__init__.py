"""Tests for flags, environment variables and configuration files."""
