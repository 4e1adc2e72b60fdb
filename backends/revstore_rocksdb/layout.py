"""The reserved rows, which have prefix 0, and scanning a prefix.

Each batch deletes the previous batch's *marker* and puts its own. If RocksDB loses some
batches but keeps later ones, more than one marker remains.

A store without ``ORIGIN_ROW`` is *inherited*: its quota was chosen for a size that left
out overlapping tables, and so was lower. It gets the row once a member has accepted that
quota.
"""

from __future__ import annotations

from pathlib import Path

import rocksdict

from revstore.errors import FormatError
from revstore.interfaces.plugin_tools import damaged

FORMAT = b"1"
"""Version of the layout described in docs/design/backends.md."""

RESERVED_PREFIX = b"\x00"
FORMAT_ROW = RESERVED_PREFIX + b"format"
ORIGIN_ROW = RESERVED_PREFIX + b"origin"
NAME_ROWS = RESERVED_PREFIX + b"name:"
MARKER_ROWS = RESERVED_PREFIX + b"batch:"


def marker(batch: int) -> bytes:
    """Return the marker row of the batch with this number."""
    return MARKER_ROWS + batch.to_bytes(8, "big")


def read_prefixes(db: rocksdict.Rdict, directory: Path) -> dict[str, bytes]:
    """Return each stored keyspace's prefix. Raises: FormatError, driver errors."""
    stored = db.get(FORMAT_ROW)
    if stored not in (None, FORMAT):
        raise FormatError(
            f"{directory} has rocksdb layout {stored!r}, but this version reads "
            f"{FORMAT!r}; use a newer revstore"
        )
    rows = scan_prefix(db, NAME_ROWS)
    return {row[len(NAME_ROWS) :].decode(): prefix for row, prefix in rows}


def is_inherited(db: rocksdict.Rdict) -> bool:
    """Return True if the store is inherited. Raises: driver errors."""
    return db.get(FORMAT_ROW) is not None and db.get(ORIGIN_ROW) is None


def read_last_batch(db: rocksdict.Rdict, directory: Path) -> int:
    """Return the number of the newest batch, or 0 if there is no marker.

    Raises CorruptionError if earlier batches are missing, and driver errors.
    """
    numbers = [
        int.from_bytes(row[-8:], "big") for row, _ in scan_prefix(db, MARKER_ROWS)
    ]
    if len(numbers) > 1 or (numbers and not scan_prefix(db, NAME_ROWS)):
        problem = "has lost writes: its MANIFEST or a .log file is damaged or outdated"
        raise damaged(directory, problem)
    return max(numbers, default=0)


def scan_prefix(db: rocksdict.Rdict, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """Return the rows that start with a prefix."""
    cursor = db.iter()
    cursor.seek(prefix)
    rows = []
    row = cursor.key()
    while row is not None and row.startswith(prefix):
        rows.append((row, cursor.value()))
        cursor.next()
        row = cursor.key()
    if row is None:
        cursor.status()
    return rows
