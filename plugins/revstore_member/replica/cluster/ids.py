"""Derives member, cluster and log IDs. In a new cluster, the first two are etcd's."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from struct import pack

try:  # hashlib would load OpenSSL, which nothing else in an embedded store needs.
    from _sha1 import sha1  # type: ignore[import-not-found]  # It has no stub.
except ImportError:
    from hashlib import sha1

_REPLACEMENT_PREFIX = 0x7E_B1_D0
_SERIAL_BITS = 40


def member_id(
    peer_urls: Sequence[str], token: str, unix_seconds: int | None = None
) -> int:
    """Return a member's ID. Pass ``unix_seconds`` for a member added at runtime."""
    suffix = "" if unix_seconds is None else str(unix_seconds)
    return _hash("".join([*sorted(peer_urls), token, suffix]).encode())


def log_id(member: int, unix_time: float, *, replacement: bool = False) -> int:
    """Return the ID for a log created at ``unix_time``.

    The ID shows whether the log replaces a damaged one (``rebuild``).
    """
    value = _hash(pack(">Qd", member, unix_time)) or 1
    if replacement:
        return _REPLACEMENT_PREFIX << _SERIAL_BITS | value % (1 << _SERIAL_BITS)
    return value ^ 1 << _SERIAL_BITS if is_replacement(value) else value


def is_replacement(log_id: int) -> bool:
    """Return whether a log ID belongs to a log that replaces a damaged one."""
    return log_id >> _SERIAL_BITS == _REPLACEMENT_PREFIX


def cluster_id(voter_ids: Iterable[int], fingerprint: bytes = b"") -> int:
    """Return the cluster ID for the initial voters and a restored state, if any.

    Raft never compares the state before the first entry. Unlike in etcd, its fingerprint
    is part of the ID, so members that start from different states reject each other.
    """
    voters = b"".join(pack(">Q", member) for member in sorted(voter_ids))
    return _hash(voters + fingerprint)


def _hash(data: bytes) -> int:
    return int.from_bytes(sha1(data).digest()[:8], "big")
