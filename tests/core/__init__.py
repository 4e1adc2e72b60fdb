"""Tests of the ``revstore`` package."""
