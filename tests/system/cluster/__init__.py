"""Tests with clusters of server processes."""
