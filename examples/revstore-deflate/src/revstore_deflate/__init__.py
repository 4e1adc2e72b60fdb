"""A revstore layer that compresses values."""
