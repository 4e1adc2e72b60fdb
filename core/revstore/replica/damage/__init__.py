"""Finds damaged data and repairs it; see docs/design/repair.md."""
