"""Tests for snapshot transfer: format, inbox, installation and streams."""
