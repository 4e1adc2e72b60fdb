"""Tests of du, history, diff, export and import."""
