"""Reads a backend's rows in any format, without converting them.

The conversions read through it, and so do the tools that must not change their source.
Rows before format 3 have no checksums, so only their order and their form are checked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
from google.protobuf.message import DecodeError

from revstore.interfaces.backend import Backend, Pair, Snapshot
from revstore.proto.varint import read_varint
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checks import scrub
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import SIZED_KEYSPACES, Ledger
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.rows.meta_row import (
    FORMAT,
    STATE_KEY,
    oldest_format,
    read_ledger,
)
from revstore_member.state.mvcc.rows.records import decode_kv

_COUNT_ROWS = 100_000
_LOG_KEY_BYTES = (17, 18)


class PartialLedger(Ledger, frozen=True, kw_only=True):
    """The ledger of a store that has old rows. Its tallies cover only the others."""

    unconverted: dict[str, bytes]
    """By keyspace, the key from which rows are neither sealed nor tallied."""

    @property
    def rows_total(self) -> int:
        return 0

    def seed(self, keyspace: str) -> int:
        return 0 if keyspace in self.unconverted else super().seed(keyspace)

    def is_intact(self, keyspace: str, key: bytes, stored: bytes) -> bool:
        if self.sealed and self._is_old(keyspace, key):
            return _is_well_formed(keyspace, key, stored)
        return super().is_intact(keyspace, key, stored)

    def value(self, keyspace: str, key: bytes, stored: bytes) -> bytes:
        if self._is_old(keyspace, key):
            return stored
        return super().value(keyspace, key, stored)

    def stored_checksums(self, keyspace: str, stored: list[Pair]) -> Sequence[int]:
        tallied = [pair for pair in stored if not self._is_old(keyspace, pair[0])]
        return super().stored_checksums(keyspace, tallied)

    def _is_old(self, keyspace: str, key: bytes) -> bool:
        start = self.unconverted.get(keyspace)
        return start is not None and key >= start


class _MetaRow(msgspec.Struct):
    ledger: PartialLedger | None = None


def read_any_ledger(snapshot: Snapshot, sealed: bool = True) -> Ledger:
    """Like ``read_ledger``, but it accepts old rows."""
    if oldest_format(snapshot) == FORMAT:
        return read_ledger(snapshot, sealed)
    row = snapshot.get(tables.META, STATE_KEY) or b"{}"
    return msgspec.json.decode(row, type=_MetaRow).ledger or PartialLedger(
        sealed=sealed,
        value_bytes=dict.fromkeys(SIZED_KEYSPACES, 0),
        unconverted=dict.fromkeys(tables.ROW_KEYSPACES, b""),
    )


def open_view(backend: Backend) -> CheckedView:
    """Open a read view that verifies what it can. Raises: StorageError."""
    snapshot = backend.snapshot()
    if isinstance(snapshot, CheckedView):
        return snapshot
    try:
        ledger = read_any_ledger(snapshot, not backend.capabilities.checksums)
    except BaseException:
        snapshot.close()
        raise
    return CheckedView(snapshot, ledger, lambda _: None, set())


def check_view(snapshot: Snapshot) -> Iterator[scrub.Part]:
    """See ``scrub.check_view``."""
    return scrub.check_view(snapshot, read_any_ledger)


def read_keyspace(backend: Backend, keyspace: str) -> list[Pair]:
    """Return the rows of a small keyspace. Raises: StorageError."""
    with open_view(backend) as view:
        return [pair for pairs in view.scan(keyspace, b"", None) for pair in pairs]


def count_rows(view: CheckedView, keyspace: str, start: bytes) -> int:
    """Count the rows from a key on. Raises: StorageError."""
    total = 0
    resume: bytes | None = start
    while resume is not None:
        count, resume = view.count_some(keyspace, resume, None, _COUNT_ROWS)
        total += count
    return total


def _is_well_formed(keyspace: str, key: bytes, row: bytes) -> bool:
    """Return whether a row parses, and agrees with its key."""
    try:
        match keyspace:
            case tables.CURRENT:
                return decode_kv(row).key == key
            case tables.REPLACED:
                return key.endswith(decode_kv(row).key)
            case tables.FORMAT_1_LOG:
                decode_kv(row)
                return len(key) in _LOG_KEY_BYTES
            case tables.FORMAT_1_INDEX:
                read_varint(row, read_varint(row, 0)[1])
            case tables.CHANGES:
                decode_change(key, row)
            case _:
                pass  # Empty, or parsed by its owner at every start.
    except (DecodeError, IndexError):
        return False
    return True
