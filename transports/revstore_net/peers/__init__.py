"""Protocol-independent peer management."""
