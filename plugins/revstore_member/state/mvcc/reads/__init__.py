"""Gets, ranges and counts, at the current revision or a past one."""
