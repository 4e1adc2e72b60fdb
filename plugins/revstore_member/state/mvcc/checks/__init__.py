"""Checksums, the scrub, and the hashes that members compare."""
