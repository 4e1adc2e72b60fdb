"""Backend checks."""
