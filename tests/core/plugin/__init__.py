"""Tests for finding, loading and creating plugins."""
