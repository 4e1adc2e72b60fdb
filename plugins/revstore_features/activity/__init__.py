"""Observes a member's calls: logs the slow ones, and samples them for viewers.

See docs/design/api.md.
"""
