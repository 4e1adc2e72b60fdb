"""Compares the members' data by digests, and acts on a difference."""
