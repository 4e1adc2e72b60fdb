"""``--auto-membership``, without I/O; see docs/design/auto-membership.md."""
