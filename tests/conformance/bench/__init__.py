"""Tests for ``revstore bench``."""
