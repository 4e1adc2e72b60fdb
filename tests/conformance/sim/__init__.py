"""Tests for the simulator, its checkers and its mutants."""
