"""Reads past revisions in order, and compacts them."""
