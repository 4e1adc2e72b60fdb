"""Tests for the checks of identity and digests."""
