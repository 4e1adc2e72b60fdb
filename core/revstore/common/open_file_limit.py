"""The open file limit, and the file descriptors reserved for storage.

The server stops if the WAL cannot open its next segment, so connections must not use up
every descriptor. A new socket always gets the lowest free number; if that is at or
above ``ceiling``, all lower ones are taken and the connection is rejected.

A library with its own accept loop only counts its own connections, and cannot make
others close theirs. It therefore needs a share of the descriptors; see ``divide``.
"""

from __future__ import annotations

import contextlib
import os
import sys

RESERVED = 320
"""Descriptors that clients cannot use: up to 256 for RocksDB, plus some for the WAL."""
UNAVAILABLE_TO_PEERS = RESERVED // 2
"""Lower than ``RESERVED``, so that clients cannot lock peers out."""

_LIMIT_MAX = 1 << 20
"""The highest limit we set. Some systems allow a billion, far more than we need."""
_DARWIN_LIMIT_MAX = 10_240
"""Maximum on macOS if the hard limit is "unlimited"."""

_shares = 1


def raise_limit() -> int:
    """Raise the soft open file limit as far as possible; return it (0 if unlimited)."""
    if sys.platform == "win32":
        return 0
    import resource

    kind = resource.RLIMIT_NOFILE
    soft, hard = resource.getrlimit(kind)
    maximum = _LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, _LIMIT_MAX)
    for limit in (maximum, _DARWIN_LIMIT_MAX):
        if soft != resource.RLIM_INFINITY and soft < limit <= maximum:
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(kind, (limit, hard))
                break
    return _limit()


def divide(shares: int) -> None:
    """Limit each listener for clients that starts later to one of several equal shares.

    Listeners that compare descriptors with ``ceiling`` need only one between them.
    """
    global _shares
    _shares = shares


def ceiling(reserved: int = RESERVED) -> int:
    """Return the first descriptor number that connections may not use.

    If the limit is low, at most half of it is reserved.
    """
    limit = _limit()
    if not limit:
        return sys.maxsize
    unreserved = limit - min(reserved, limit // 2)
    # The ceiling for peers must stay above all the clients' shares together.
    return unreserved if reserved < RESERVED else unreserved // _shares


def available(reserved: int = RESERVED) -> int:
    """Return the number of connections that can still be accepted.

    For libraries with their own accept loop. Raises OSError if no descriptor is free.
    """
    lowest_free = os.open(os.devnull, os.O_RDONLY)
    os.close(lowest_free)
    return max(ceiling(reserved) - lowest_free, 1)


def _limit() -> int:
    if sys.platform == "win32":
        return 0
    import resource

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 0 if soft == resource.RLIM_INFINITY else soft
