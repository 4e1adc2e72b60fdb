"""Transport checks."""
