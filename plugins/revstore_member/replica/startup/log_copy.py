"""Copies a write-ahead log, with the entries that it keeps for peers and listeners."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, zip_longest

from revstore.interfaces.wal import Wal
from revstore.types import Entry, SnapshotMeta

READ_BYTES = 4 << 20


def copy_log(
    source: Wal, marker: SnapshotMeta, target: Wal, progress: Callable[[int], None]
) -> None:
    """Fill an empty log durably. ``marker`` is the source's latest. Raises: StorageError."""
    # Only a marker lets a log begin after its first entry.
    if start := _start(source):
        term = source.term(start) or 0
        target.save_snapshot(SnapshotMeta(start, term, marker.conf_state))
    for batch in _batches(source, start):
        target.append(None, batch)
        target.sync()
        progress(sum(len(entry.data) for entry in batch))
    target.append(source.recovery().hard_state, [])
    target.sync()
    if marker.index > start:
        target.save_snapshot(marker)


def is_copy(source: Wal, marker: SnapshotMeta, target: Wal) -> bool:
    """Return whether a reopened log has what ``copy_log`` wrote. Raises: StorageError."""
    old, new = source.recovery(), target.recovery()
    if (new.metadata, new.snapshot) != (old.metadata, marker):
        return False
    # A log may raise its commit index to its marker.
    vote = new.hard_state.term, new.hard_state.vote
    if vote != (old.hard_state.term, old.hard_state.vote):
        return False
    start = _start(source)
    if new.first_index > start + 1 or new.hard_state.commit < old.hard_state.commit:
        return False
    entries = (chain.from_iterable(_batches(log, start)) for log in (source, target))
    return all(ours == theirs for ours, theirs in zip_longest(*entries))


def _start(source: Wal) -> int:
    """Return the index after which the copy begins. Its term must be known."""
    first = source.first_index()
    return first - 1 if first == 1 or source.term(first - 1) is not None else first


def _batches(log: Wal, after: int) -> Iterator[list[Entry]]:
    while after < log.last_index():
        batch = log.read(after + 1, log.last_index() + 1, READ_BYTES)
        yield batch
        after = batch[-1].index
