"""Tests for the Raft plugin."""
