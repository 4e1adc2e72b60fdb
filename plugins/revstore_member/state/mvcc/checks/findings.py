"""Descriptions of damaged rows."""

from __future__ import annotations

import msgspec

from revstore.errors import CorruptionError
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checks.checksums import Tally

BAD_CHECKSUM = "the row fails its checksum or format check"
OUT_OF_ORDER = "rows are out of order"
UNREACHABLE = "a lookup and a scan disagree about the row"

_SHOWN_BYTES = 120


class Finding(msgspec.Struct, frozen=True):
    """Damage in one row, or in a keyspace as a whole."""

    keyspace: str
    problem: str
    row_key: bytes | None = None
    key: bytes | None = None
    """The user's key, if the row has one. It may itself be what is damaged."""
    revision: int = 0
    """The revision of a history row, or 0."""

    def __str__(self) -> str:
        where = f"keyspace {self.keyspace!r}"
        if self.key is not None:
            where += f", key {_show(self.key)}"
        elif self.row_key is not None:
            where += f", row {_show(self.row_key)}"
        if self.revision:
            where += f", revision {self.revision}"
        return f"{where}: {self.problem}"

    def error(self) -> CorruptionError:
        return CorruptionError(f"the stored data is damaged: {self}")


def row_finding(keyspace: str, row_key: bytes, problem: str) -> Finding:
    """Describe a damaged row. Any bytes are accepted as ``row_key``."""
    key: bytes | None = None
    revision = 0
    if keyspace == tables.CURRENT:
        key = row_key
    elif keyspace == tables.LEASE_KEY:
        key = row_key[8:]
    elif keyspace == tables.VERSIONS:
        key, revision = tables.split_version_key(row_key)
    elif keyspace in (tables.CHANGES, tables.REPLACED) and row_key:
        size = min(row_key[0], 8) + 1
        revision, deleted = divmod(int.from_bytes(row_key[1:size], "big"), 2)
        key = None if deleted else row_key[size:]
    return Finding(keyspace, problem, row_key, key, revision)


def tally_finding(keyspace: str, found: Tally, expected: Tally) -> Finding:
    """Describe a keyspace whose rows do not add up to its tally."""
    if found.rows != expected.rows:
        problem = f"found {found.rows} intact rows, but {expected.rows} were written"
    else:
        problem = "the sum of the checksums is wrong, so a row is damaged or outdated"
    return Finding(keyspace, problem)


def _show(key: bytes) -> str:
    return repr(key[:_SHOWN_BYTES]) + ("..." if len(key) > _SHOWN_BYTES else "")
