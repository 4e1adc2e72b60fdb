"""Plugins that exist only for tests."""
