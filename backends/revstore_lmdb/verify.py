"""Consistency checks for LMDB's pages and for the long-key layers."""

from __future__ import annotations

from pathlib import Path

import lmdb
from lmdb.verify import VerifyError, verify

from revstore_lmdb.long_keys import (
    DIRECT_BYTES_MAX,
    ID_BYTES,
    MARKER_BYTES,
    NEXT_ID_ROW,
    Keyspace,
)


def find_problems(
    directory: Path, txn: lmdb.Transaction[bytes], spaces: dict[str, Keyspace]
) -> list[str]:
    """Return one line per problem found. The caller must block writes.

    Raises:
        lmdb.Error: a row could not be read.
        OSError: the file could not be read.
    """
    problems = page_problems(directory)
    for name, space in spaces.items():
        problems += [
            f"keyspace {name}: {problem}" for problem in _layer_problems(txn, space)
        ]
    return problems


def page_problems(directory: Path) -> list[str]:
    """Verify every page, without using LMDB. Raises: OSError."""
    try:
        findings = verify(str(directory))  # type: ignore[no-untyped-call] # no stubs
    except VerifyError as exc:
        return [str(exc)]
    return list(map(str, findings))


def _layer_problems(txn: lmdb.Transaction[bytes], space: Keyspace) -> list[str]:
    problems = []
    referenced: list[bytes] = []
    for database in (space.rows, space.layers):
        with txn.cursor(database) as cursor:
            for row, value in cursor.iternext(True, True):
                if len(row) > MARKER_BYTES:
                    problems.append(f"a row key is too long ({len(row)} bytes)")
                elif len(row) > DIRECT_BYTES_MAX:
                    referenced.append(value)
    stored: set[bytes] = set()
    with txn.cursor(space.layers) as cursor:
        for row in cursor.iternext(True, False):
            stored.add(row[:ID_BYTES])
    stored.discard(bytes(ID_BYTES))
    if len(set(referenced)) != len(referenced):
        problems.append("two markers point to the same layer")
    problems += [
        f"layer {layer.hex()} is empty" for layer in sorted(set(referenced) - stored)
    ]
    problems += [
        f"layer {layer.hex()} has no marker"
        for layer in sorted(stored - set(referenced))
    ]
    if stored and max(stored) >= txn.get(NEXT_ID_ROW, b"", space.layers):
        problems.append("the next layer ID is already in use")
    return problems
