"""Policy checks."""
