"""Tests of ``revstore ctl``."""
