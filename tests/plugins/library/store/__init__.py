"""Tests for the ``Store`` API and the recipes, on embedded stores and clients."""
