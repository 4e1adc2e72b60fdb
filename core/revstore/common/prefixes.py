"""Key prefixes, as etcd expresses them in ranges."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the ``range_end`` that selects all keys with a prefix."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b"\x00"
    return stripped[:-1] + bytes([stripped[-1] + 1])
