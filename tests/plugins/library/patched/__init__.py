"""The library under gevent, freezegun and PyInstaller."""
