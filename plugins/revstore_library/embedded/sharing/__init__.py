"""Stores that several processes open at once; see docs/design/sharing.md."""
