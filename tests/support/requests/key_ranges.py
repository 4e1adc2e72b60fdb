"""A model of etcd's key ranges."""

from __future__ import annotations


def in_range(key: bytes, lo: bytes, end: bytes) -> bool:
    """Test a key against an etcd (key, range_end) pair."""
    if not end:
        return key == lo
    return key >= lo and (end == b"\x00" or key < end)
