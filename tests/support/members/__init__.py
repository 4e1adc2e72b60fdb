"""Members and clusters that run inside the test's process."""
