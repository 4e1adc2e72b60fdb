"""Tests of ``revstore ui``."""
