"""Copies the rows and keys that an engine yields; a scan spends most of its time here.

Both functions take stored keys, stop where the range ends, and remove the keyspace's
prefix. They return None at a key of more than ``key_bytes_max``, which was shortened.

Adding to ``b""`` copies a buffer. Unlike ``bytes()``, it rejects a number in a damaged row.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.interfaces.backend import Pair

if TYPE_CHECKING:
    from revstore.interfaces import chunks_kernel

CHUNK_BYTES = 1 << 20
"""A chunk ends with the row that reaches this size."""

Chunk = tuple[list[Pair], bool]
"""The first rows of a range, and whether there may be more."""

_KERNEL: Kernel[chunks_kernel.Code] = Kernel("revstore.interfaces", "chunks")


def take_rows(
    rows: Iterable[Pair],
    bound: bytes | None,
    reverse: bool,
    limit: int,
    prefix_bytes: int,
    key_bytes_max: int,
) -> Chunk | None:
    """Return a chunk of up to ``limit`` rows. ``bound`` is hi, or lo in reverse.

    Kernel: ``chunks_kernel.take_rows`` (tests/system/kernels/compare_chunks.py).
    """
    rows = islice(rows, limit)
    if _KERNEL.code is not None:
        return _KERNEL.code.take_rows(
            rows, bound, reverse, limit, prefix_bytes, key_bytes_max, CHUNK_BYTES
        )
    pairs: list[Pair] = []
    room = CHUNK_BYTES
    for stored, value in rows:
        key = b"" + stored
        if bound is not None and (key < bound if reverse else key >= bound):
            break
        if len(key) > key_bytes_max:
            return None
        pairs.append((key[prefix_bytes:], copy := b"" + value))
        room -= len(key) + len(copy)
        if room <= 0:
            return pairs, True
    return pairs, len(pairs) == limit


def take_keys(
    keys: Iterable[bytes],
    hi: bytes | None,
    limit: int,
    prefix_bytes: int,
    key_bytes_max: int,
) -> list[bytes] | None:
    """Return up to ``limit`` keys.

    Kernel: ``chunks_kernel.take_keys`` (tests/system/kernels/compare_chunks.py).
    """
    keys = islice(keys, limit)
    if _KERNEL.code is not None:
        return _KERNEL.code.take_keys(keys, hi, prefix_bytes, key_bytes_max)
    taken = []
    for stored in keys:
        key = b"" + stored
        if hi is not None and key >= hi:
            break
        if len(key) > key_bytes_max:
            return None
        taken.append(key[prefix_bytes:])
    return taken
