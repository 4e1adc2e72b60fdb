"""Hashes the flushed history with three scans instead of a lookup for each put.

A lookup is slow in an engine that lends no trees. A CRC can do without: the kernel keeps
20 bytes for each row of CURRENT and REPLACED, and combines them in the order of CHANGES.

Invariants:

1. Each job may have a newer read view. CURRENT is read first, so a row that is replaced
   meanwhile is still found in REPLACED.
2. If this declines, ``hashing`` starts again with lookups, which name any damage.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.common.kernels import LazyKernel
from revstore_member.state.mvcc.bulk.batches import (
    BATCH_BYTES,
    BATCH_ROWS,
    fitting_rows,
    read_batch,
)
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.history.page_values import HashRule
from revstore_member.state.mvcc.rows.changes import ChangeReader, Position
from revstore_member.state.mvcc.rows.meta_row import read_state
from revstore_member.state.mvcc.tables import (
    CURRENT,
    REPLACED,
    SUPERSEDED,
    revision_prefix,
)

if TYPE_CHECKING:
    from revstore_member.state.mvcc.checks import sums_kernel

SUMS: LazyKernel[sums_kernel.Code] = LazyKernel(
    "revstore_member.state.mvcc.checks", "sums"
)
ROWS_MAX = 2_000_000
"""Limits the kernel's table to 40 MB."""


def start_scan_hash(
    view: CheckedView, crc: int, rule: HashRule, flushed: int
) -> ScanHash | None:
    """Continue ``crc`` through revision ``flushed``; return None if lookups must do."""
    ledger = view.ledger
    if view.has_trees or SUMS.code is None:
        return None
    if ledger.tally(SUPERSEDED).rows:
        SUMS.decline("unusual")
        return None
    rows = ledger.tally(CURRENT).rows + ledger.tally(REPLACED).rows
    if rows > ROWS_MAX:
        SUMS.decline("limit")
        return None
    return ScanHash(SUMS.code.RowSums(rows, crc, rule, flushed), flushed)


class ScanHash:
    """Call ``step`` until ``is_done``."""

    def __init__(self, sums: sums_kernel.RowSums, flushed: int) -> None:
        self.sums = sums
        self.has_declined = False
        self._flushed = flushed
        self._keyspaces = [CURRENT, REPLACED]
        """Those that still have rows to read, the first from ``_lo`` to ``_hi``."""
        self._lo = b""
        self._hi: bytes | None = None
        self._fitting_rows = BATCH_ROWS
        self._changes = ChangeReader()
        self._position: Position = (0, 0)

    @property
    def is_done(self) -> bool:
        return self.has_declined or self._position[0] > self._flushed

    def step(self, view: CheckedView, rows: int) -> None:
        """Read about ``rows`` rows. Raises: StorageError."""
        read = self._read_rows if self._keyspaces else self._read_changes
        if reason := read(view, rows):
            SUMS.decline(reason)
            self.has_declined = True

    def _read_rows(self, view: CheckedView, rows: int) -> str | None:
        keyspace = self._keyspaces[0]
        rows = min(rows, self._fitting_rows)
        batch, resume = read_batch(view, keyspace, self._lo, self._hi, rows)
        self._fitting_rows = fitting_rows(len(batch), batch.size_bytes, BATCH_BYTES)
        self._lo = resume or b""
        if resume is None:
            del self._keyspaces[0]
            # Rows that are replaced from now on have been read in CURRENT.
            self._hi = revision_prefix(read_state(view).revision + 1, False)
        return self.sums.add_rows(batch, keyspace == REPLACED)

    def _read_changes(self, view: CheckedView, rows: int) -> str | None:
        start = self._position
        changes, self._position = self._changes.read(
            view, start, self._flushed + 1, rows
        )
        if reason := self.sums.add_changes(changes, start, self._position):
            return reason
        return "damage" if self.is_done and self.sums.unused_rows else None
