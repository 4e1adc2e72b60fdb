"""Copies a store from one backend to another, row for row."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from revstore.interfaces.backend import Backend, Durability, Snapshot
from revstore_member.state.mvcc.bulk.batches import RowBatch, scan_batches
from revstore_member.state.mvcc.bulk.refill import Refill
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.rows.meta_row import StoreState, read_state
from revstore_member.state.mvcc.tables import ROW_KEYSPACES

Progress = Callable[[int], None]
"""Gets the size of each batch. It may raise an exception to stop the work."""


class Summary(NamedTuple):
    """The same for a store and its copy, whatever their engines."""

    state: StoreState
    rows: int
    size_bytes: int
    crcs: dict[str, int]


def copy_rows(source: Backend, target: Backend, progress: Progress) -> None:
    """Replace the target's contents durably. Raises: StorageError."""
    with source.snapshot() as snapshot:
        state = read_state(snapshot)
        refill = Refill(target)
        for _ in refill.clear():
            pass
        for keyspace, batch in _read_batches(snapshot, progress):
            refill.add(keyspace, batch)
    refill.finish(state, Durability.SYNC)


def summarize(backend: Backend, progress: Progress) -> Summary:
    """Read and verify every row. Raises: StorageError."""
    rows = 0
    size_bytes = 0
    crcs = dict.fromkeys(ROW_KEYSPACES, 0)
    with backend.snapshot() as snapshot:
        for keyspace, batch in _read_batches(snapshot, progress):
            rows += len(batch)
            size_bytes += batch.size_bytes
            crcs[keyspace] = batch.extend_crc(crcs[keyspace])
        return Summary(read_state(snapshot), rows, size_bytes, crcs)


def _read_batches(
    snapshot: Snapshot, progress: Progress
) -> Iterator[tuple[str, RowBatch]]:
    view = checked_view(snapshot)
    for keyspace in ROW_KEYSPACES:
        for batch in scan_batches(view, keyspace):
            yield keyspace, batch
            progress(batch.size_bytes)
