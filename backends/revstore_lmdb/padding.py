"""Constant bytes before each key, without which LMDB can fail to split a page.

LMDB often splits a page by counting its nodes. That is only safe if no node is tiny;
docs/design/page-splits.md has the proof. A *stored key* is a key with its padding.

Invariants:

1. In a data file of layout 2, the names of the databases and all keys but the empty
   one start with ``PADDING``. In layout 1, the padding is empty.
2. The names therefore show a file's layout, so one rename converts a store.
3. A key whose padding is damaged is never passed on as if it were intact. LMDB cannot
   find that row, but the row's checksum does not cover the padding.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from lmdb import CorruptedError

from revstore.interfaces.backend import Pair
from revstore.interfaces.plugin_tools import Kernel

if TYPE_CHECKING:
    from revstore_lmdb import walk_kernel


PADDING = b"......"
"""Has no zero byte, because the name of a database is a C string."""

_KERNEL: Kernel[walk_kernel.Code] = Kernel("revstore_lmdb", "walk")


def database_names(padding: bytes, keyspace: str) -> tuple[bytes, bytes]:
    """Return the names of a keyspace's databases: its rows, and its layers."""
    name = keyspace.encode()
    return padding + b"r:" + name, padding + b"l:" + name


def padding_of(names: Iterable[bytes]) -> bytes:
    """Return the padding of the data file that has these databases."""
    is_padded = [name.startswith(PADDING) for name in names]
    # The majority decides, so that one damaged name does not hide the other databases.
    return PADDING if 2 * sum(is_padded) >= len(is_padded) else b""


def pad(padding: bytes, key: bytes) -> bytes:
    """Return the stored key. The empty key has a row of its own; see ``long_keys``."""
    return padding + key if key else b""


def pad_range(
    padding: bytes, lo: bytes, hi: bytes | None
) -> tuple[bytes, bytes | None]:
    """Return the bounds of the stored keys."""
    return pad(padding, lo), None if hi is None else pad(padding, hi)


def unpad(padding: bytes, stored: bytes) -> bytes:
    """Reverse ``pad``. Raises: CorruptedError."""
    key = stored[len(padding) :]
    if stored and not (key and stored.startswith(padding)):
        raise CorruptedError("a key has lost its padding")
    return key


def unpad_keys(padding: bytes, keys: list[bytes]) -> list[bytes]:
    """Remove the padding, as ``unpad_rows`` does."""
    return [stored.removeprefix(padding) for stored in keys]


def unpad_rows(padding: bytes, rows: list[Pair]) -> list[Pair]:
    """Remove the padding. A damaged one stays, so that the row fails its checksum.

    Kernel: ``walk_kernel.unpad_rows`` (tests/system/kernels/compare_padding.py).
    """
    if _KERNEL.code is None:
        return [(stored.removeprefix(padding), value) for stored, value in rows]
    return _KERNEL.code.unpad_rows(padding, rows)
