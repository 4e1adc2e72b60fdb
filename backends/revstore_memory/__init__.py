"""The "memory" backend: sorted and volatile; the reference implementation."""
