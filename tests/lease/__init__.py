"""Tests for leases."""
