"""Writes a frozen overlay to the backend in one atomic batch.

Invariants:

1. ``run`` may be called on any thread: it uses only the job's own frozen data and the
   backend. The rest of the store belongs to the store's thread.
2. The batch contains the META row, so the backend always describes its own state.
3. Only REPLACED rows may be written before the batch. They are not read until the batch
   is written, and after a crash the same entries write the same rows again.
4. Requests wait while this thread holds the GIL, so large lists are processed, sorted
   and freed in chunks (``common.gil``).
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterator
from operator import itemgetter
from typing import Any

from revstore.common.gil import paced, pause_if_due
from revstore.common.native import perf_counter
from revstore.common.steps import clear
from revstore.errors import CorruptionError, StorageError, UsageError
from revstore.interfaces.backend import Durability, KeyspaceBatch, Pair, WriteBatch
from revstore.types import Event
from revstore_member.state.mvcc.checked import CheckedBackend, Previous
from revstore_member.state.mvcc.checks.checked_view import damaged
from revstore_member.state.mvcc.checks.checksums import FLUSH
from revstore_member.state.mvcc.checks.findings import row_finding
from revstore_member.state.mvcc.rows.changes import FIRST_PUT, deletion_value, put_value
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, StoreState, encode_state
from revstore_member.state.mvcc.tables import (
    CHANGES,
    CURRENT,
    META,
    REPLACED,
    VERSIONS,
    deletion_key,
    put_key,
    version_key,
)
from revstore_member.state.mvcc.writes.overlay import Overlay

FREE_INLINE_MAX = 30_000
"""A flush with more changes than this is freed in steps, to avoid a stall."""
WAY_OUT = (
    "Every acknowledged write is still in the log. If the disk has room and a restart "
    "fails in the same way, move the data to another backend with "
    "'revstore migrate DATA_DIR --data-dir NEW_DIR --backend NAME'"
)

_SORT_CHUNK_KEYS = 512
"""Approximate number of keys per sort, because a sort never releases the GIL."""
_PREWRITE_ROWS = 256
_PREWRITE_BYTES = 1 << 20
"""Size limits for each REPLACED write that precedes the main batch."""

_get_key = itemgetter(0)


class FlushJob:
    """One flush: created by ``Flushes.begin``, completed by ``Flushes.end``."""

    __slots__ = (
        "_backend",
        "durability",
        "error",
        "overlay",
        "puts",
        "state",
        "write_s",
    )

    def __init__(
        self,
        backend: CheckedBackend,
        overlay: Overlay,
        state: StoreState,
        durability: Durability,
    ) -> None:
        self._backend = backend
        self.overlay = overlay
        self.state = state
        self.durability = durability
        self.error: BaseException | None = None
        """Any exception from ``run``, for ``Flushes.end`` to re-raise."""
        self.write_s = 0.0
        """How long the backend took to write the batch."""
        self.puts = 0
        """Number of puts in this flush."""

    def run(self) -> None:
        """Write the batch, storing any exception in ``error``."""
        try:
            self._prewrite_replaced()
            batch = self._batch()
            started = perf_counter()
            self._backend.write(batch, self.durability, self._previous(batch))
            self.write_s = perf_counter() - started
            self._read_key_sums()
            if len(self.overlay.events) > FREE_INLINE_MAX:
                # Invariant 4. Clear copies, since the backend may have kept the batch.
                puts = [list(paced(part.puts)) for part in batch.keyspaces.values()]
                del batch
                for _ in clear(*puts):
                    pause_if_due()
        except CorruptionError as exc:
            self.error = exc
        except (StorageError, UsageError) as exc:
            self.error = StorageError(f"{exc}. {WAY_OUT}")
            self.error.__cause__ = exc
        except BaseException as exc:
            self.error = exc

    def _read_key_sums(self) -> None:
        overlay = self.overlay
        for sums in overlay.key_sums:
            later = overlay.events[overlay.find_position(sums.revision + 1) :]
            with self._backend.snapshot() as view:
                sums.read(view, later)

    def _batch(self) -> WriteBatch:
        overlay = self.overlay
        batch = WriteBatch()
        for name, row_keys in overlay.compacted.items():
            batch.keyspace(name).deletes = row_keys
        self._add_changes(batch)
        for name, rows in ((CURRENT, overlay.records), *overlay.system.items()):
            _add_sorted(batch.keyspace(name), rows)
        batch.put(META, STATE_KEY, encode_state(self.state))
        return batch

    def _previous(self, batch: WriteBatch) -> Previous:
        """Return the stored rows that the batch replaces, as far as they are known."""
        events = self.overlay.events
        # A key's first event replaced its stored row.
        current = {event.key: event.prev for event in paced(events[::-1])}
        for position in paced(self.overlay.without_prev):
            current.pop(events[position].key, None)
        versions = dict.fromkeys(map(_get_key, paced(batch.keyspace(VERSIONS).puts)))
        return {CURRENT: current, VERSIONS: versions}

    def _add_changes(self, batch: WriteBatch) -> None:
        """Add the CHANGES, REPLACED and VERSIONS rows."""
        overlay = self.overlay
        history = _history if FLUSH.code is None else FLUSH.code.history
        changes, replaced, deletions = history(
            overlay.events, overlay.preds, overlay.indexed
        )
        batch.keyspace(CHANGES).puts = changes
        batch.keyspace(REPLACED).puts = replaced
        self.puts = len(changes) - len(deletions)
        indexed = [*map(overlay.events.__getitem__, overlay.indexed), *deletions]
        versions: dict[bytes, bytes | None] = {
            version_key(event.key, event.revision): b"" for event in paced(indexed)
        }
        _add_sorted(batch.keyspace(VERSIONS), versions)

    # ----- large range deletions

    def _prewrite_replaced(self) -> None:
        """Write the rows replaced by large deletions, whose events omit them.

        They could add up to the whole store, too much for one batch (invariant 3).
        """
        events = self.overlay.events
        deletions = [events[position] for position in paced(self.overlay.without_prev)]
        if not deletions:
            return
        level = min(Durability.ORDERED, self.durability)
        for pairs in self._replaced_rows(deletions):
            batch = WriteBatch()
            batch.keyspace(REPLACED).puts = pairs
            self._backend.write(batch, level)

    def _replaced_rows(self, deletions: list[Event]) -> Iterator[list[Pair]]:
        """Yield the rows replaced by these deletions, in bounded chunks."""
        # Rows put since the last flush are in the overlay, all others in the backend.
        without_prev = set(paced(self.overlay.without_prev))
        newest: dict[bytes, bytes] = {}
        unflushed: list[bytes | None] = []
        for position, event in enumerate(paced(self.overlay.events)):
            if position in without_prev:
                unflushed.append(newest.get(event.key))
            elif not event.deleted:
                newest[event.key] = event.kv
        pairs: list[Pair] = []
        size = 0
        with self._backend.snapshot() as snapshot:
            for start in range(0, len(deletions), _PREWRITE_ROWS):
                pause_if_due()
                part = deletions[start : start + _PREWRITE_ROWS]
                stored_rows = snapshot.get_many(CURRENT, [event.key for event in part])
                for offset, event in enumerate(part):
                    row = unflushed[start + offset] or stored_rows[offset]
                    if row is None:
                        lost = row_finding(CURRENT, event.key, "the row is missing")
                        raise damaged(snapshot, lost)
                    pairs.append((put_key(event.revision, event.key), row))
                    size += len(row)
                    if size >= _PREWRITE_BYTES:
                        yield pairs
                        pairs, size = [], 0
        if pairs:
            yield pairs


def _history(
    events: list[Event], preds: list[bytes], indexed: list[int]
) -> tuple[list[Pair], list[Pair], list[Event]]:
    """Return the sorted rows of CHANGES and REPLACED, and the deletions' events.

    Kernel: ``flush_kernel.history`` (tests/system/kernels/compare_flush.py).
    """
    changes: list[Pair] = []
    replaced: list[Pair] = []
    deletions: list[Event] = []
    is_indexed = set(indexed)
    is_sorted, row_key, was_deleted = True, b"", False
    for event, pred in zip(paced(events), preds, strict=True):
        last, row_key = row_key, put_key(event.revision, event.key)
        # Only changes within a transaction can be out of order.
        if event.sub and (row_key < last or (was_deleted and not event.deleted)):
            is_sorted = False
        was_deleted = event.deleted
        if event.prev is not None:
            replaced.append((row_key, event.prev))
        if event.deleted:
            key = deletion_key(event.revision, event.sub)
            changes.append((key, deletion_value(pred, event.key)))
            deletions.append(event)
        elif event.prev is None and not event.sub:
            changes.append((row_key, FIRST_PUT))
        else:
            value = put_value(pred, event.sub, len(changes) in is_indexed)
            changes.append((row_key, value))
    if not is_sorted:
        changes.sort(key=_get_key)
        replaced.sort(key=_get_key)
    return changes, replaced, deletions


def _add_sorted(keyspace: KeyspaceBatch, rows: dict[bytes, bytes | None]) -> None:
    """Add rows in key order, without holding the GIL for long; None deletes a row.

    Kernel: ``flush_kernel.split_sorted`` (tests/system/kernels/compare_flush.py).
    """
    if FLUSH.code is not None:
        puts, deletes = FLUSH.code.split_sorted(rows.items())
        keyspace.puts += puts
        keyspace.deletes += deletes
        return
    keys = list(rows)
    boundaries = sorted(keys[_SORT_CHUNK_KEYS::_SORT_CHUNK_KEYS])
    parts: list[list[bytes]] = [[] for _ in range(len(boundaries) + 1)]
    for key in paced(keys):
        parts[bisect(boundaries, key)].append(key)
    for part in parts:
        if len(parts) > 1:
            pause_if_due()
        part.sort()
        pairs: list[tuple[bytes, Any]] = [(key, rows[key]) for key in part]
        puts = [pair for pair in pairs if pair[1] is not None]
        keyspace.puts += puts
        if len(puts) < len(pairs):
            keyspace.deletes += [key for key, value in pairs if value is None]
