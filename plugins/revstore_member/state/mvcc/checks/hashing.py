"""Hashes of the whole store: etcd's HashKV, and one of all stored rows.

HashKV is a CRC-32C of ``key`` (the name of etcd's bucket), followed by the row
key and row of every change that meets these conditions, in log order:

- revision <= R (the requested revision), and
- revision > C (the compact revision), or the newest change of its key up to R and not a
  deletion. A deletion at C itself is never included.

Invariants:

1. Memory is bounded, because the log records the revision at which each row was
   replaced. ``scan_hash`` takes more, up to a limit.
2. If no key is live at R, etcd does not apply the "newest change" rule: all changes
   that survived compaction are included. This module does the same, in a second pass.
3. Rows are read in jobs, off the loop. Each has a read view of its own, so the store may
   change meanwhile. The caller protects the rows with a pin at C.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

import google_crc32c
import msgspec
from msgspec.structs import replace

from revstore.common.gil import chunks, paced
from revstore.common.steps import Steps, off_loop
from revstore.errors import StorageError
from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.bulk.batches import (
    BATCH_ROWS,
    BatchJobs,
    KeyspaceReader,
)
from revstore_member.state.mvcc.checks.checked_view import CheckedView, checked_view
from revstore_member.state.mvcc.checks.scan_hash import ScanHash, start_scan_hash
from revstore_member.state.mvcc.history.changes_reader import unflushed_events
from revstore_member.state.mvcc.history.log_pages import PAGES, LogReader
from revstore_member.state.mvcc.history.page_values import (
    HashRule,
    LogPage,
    RunningHash,
)
from revstore_member.state.mvcc.rows.changes import Position
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.mvcc.tables import ROW_KEYSPACES, split_log_key
from revstore_member.state.mvcc.writes.layers import Layers

OpenView = Callable[[], AbstractContextManager[CheckedView]]


class HashResult(msgspec.Struct, frozen=True):
    hash: int
    compact_revision: int
    hash_revision: int


def hash_kv(
    layers: Layers,
    open_view: OpenView,
    compact_revision: int,
    revision: int,
    *,
    compacting: bool = False,
    rows: int = BATCH_ROWS,
) -> Steps[HashResult]:
    """Compute HashKV, in jobs of up to ``rows`` changes.

    Raises:
        ApiError: INSTALLING.
        StorageError: the backend failed.
    """
    while layers.has_tombstones(revision):
        yield  # Wait until the history is complete.
    start_pass = partial(_HashPass, layers, compact_revision, revision)
    running = yield from start_pass(revision).run(open_view, rows)
    # Invariant 2. While compacting, etcd also counts the deletions at R as live.
    if compact_revision > 0 and not running.has_live_row and not compacting:
        running = yield from start_pass(compact_revision).run(open_view, rows)
    return HashResult(running.crc, compact_revision, revision)


class _HashPass:
    """One pass over the log. Only ``__init__`` and ``run`` use the layers."""

    def __init__(
        self, layers: Layers, compact_revision: int, revision: int, bound: int
    ) -> None:
        self._layers = layers
        self._flushed = min(layers.base, revision)
        start = (layers.base + 1, 0)
        self._events, _ = unflushed_events(layers, start, revision, sys.maxsize)
        self._ends: list[int] = []
        """The revision that replaced the row of each of ``_events``, or 0."""
        self._rule = HashRule(compact_revision, bound, {})
        self._reader = LogReader()
        self._position: Position = (0, 0)
        self._running = RunningHash()
        self._may_scan = True
        self._scan: ScanHash | None = None

    def run(self, open_view: OpenView, rows: int) -> Steps[RunningHash]:
        if self._events:
            yield from off_loop(self._index_unflushed)
        jobs = BatchJobs(rows)
        while self._position[0] <= self._flushed:
            # Once a snapshot replaces the contents, its error takes precedence.
            self._layers.checked_view()
            try:
                with open_view() as view:
                    yield from jobs.run(partial(self._add_flushed, view))
            except StorageError:
                self._layers.checked_view()
                raise
        if self._events:
            yield from off_loop(self._add_unflushed)
        return self._running

    def _index_unflushed(self) -> None:
        next_changes: dict[bytes, int] = {}
        for event in paced(self._events[::-1]):
            self._ends.append(next_changes.get(event.key, 0))
            next_changes[event.key] = event.revision
        self._ends.reverse()
        self._rule = self._rule._replace(unflushed=next_changes)

    def _add_flushed(self, view: CheckedView, rows: int) -> None:
        if self._may_scan:
            self._may_scan = False
            crc = self._running.crc
            self._scan = start_scan_hash(view, crc, self._rule, self._flushed)
        if self._scan is None:
            self._add_page(view, rows)
        else:
            self._continue_scan(self._scan, view, rows)

    def _continue_scan(self, scan: ScanHash, view: CheckedView, rows: int) -> None:
        scan.step(view, rows)
        if not scan.is_done:
            return
        self._scan = None
        if not scan.has_declined:
            self._running = RunningHash(scan.sums.crc, scan.sums.has_live_row)
            self._position = self._flushed + 1, 0

    def _add_page(self, view: CheckedView, rows: int) -> None:
        """Hash the next changes, whose rows are looked up.

        Kernel: ``sums_kernel.RowSums`` (tests/system/kernels/compare_history.py).
        """
        read = self._reader.read
        page, self._position = read(view, self._position, self._flushed, rows)
        self._running = hash_page(self._running, page, self._rule)

    def _add_unflushed(self) -> None:
        rule = self._rule._replace(unflushed={})
        for events, ends in zip(chunks(self._events), chunks(self._ends), strict=True):
            # In etcd, the placeholder of a restore is an empty row.
            rows = [each if each.key else replace(each, kv=b"") for each in events]
            page = LogPage.of(list(zip(rows, ends, strict=True)))
            self._running = hash_page(self._running, page, rule)


def hash_page(running: RunningHash, page: LogPage, rule: HashRule) -> RunningHash:
    """Add a page's changes to a hash.

    Kernel: ``pages_kernel.hash_page`` (tests/system/kernels/compare_history.py).
    """
    if PAGES.code is not None:
        return RunningHash(*PAGES.code.hash_page(running, page, rule))
    crc, has_live_row = running
    hashed: list[bytes] = []
    for pair, end in zip(page.rows.pairs(), array("Q", page.ends), strict=True):
        main, _, deleted = split_log_key(pair[0])
        end = end or rule.unflushed.get(decode_key(pair[1]), 0)
        is_live = not deleted and (not end or end > rule.bound)
        has_live_row |= is_live
        if is_live or main > rule.compact_revision:
            hashed += pair
    return RunningHash(google_crc32c.extend(crc, b"".join(hashed)), has_live_row)


def hash_rows(snapshot: Snapshot) -> Steps[int]:
    """Compute a CRC-32C of all rows, and close the view. Raises: StorageError."""
    crc = 0
    jobs = BatchJobs()
    with snapshot:
        view = checked_view(snapshot)
        # META holds the applied index, which can differ for identical data.
        for keyspace in ROW_KEYSPACES:
            crc = google_crc32c.extend(crc, keyspace.encode())
            reader = KeyspaceReader(view, keyspace)
            while not reader.is_done:
                crc = yield from jobs.run(partial(_hash_batch, reader, crc))
    return crc


def _hash_batch(reader: KeyspaceReader, crc: int, rows: int) -> int:
    return reader.read(rows).extend_crc(crc)
