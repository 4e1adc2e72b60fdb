"""Tests for watches."""
