"""Tests for members with layers."""
