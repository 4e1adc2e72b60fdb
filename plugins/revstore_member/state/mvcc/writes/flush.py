"""Writes a frozen overlay to the backend in one atomic batch.

Invariants:

1. ``run`` may be called on any thread: it uses only the job's own frozen data and the
   backend. The rest of the store belongs to the store's thread.
2. The batch contains the META row, so the backend always describes its own state.
3. Only REPLACED rows may be written before the batch. They are not read until the batch
   is written, and after a crash the same entries write the same rows again.
4. Requests wait while this thread holds the GIL, so large lists are processed, sorted
   and freed in chunks (``common.gil``).
5. Deleted rows are copied to REPLACED only if the disk has room (``rows.parked``).
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Mapping
from operator import itemgetter
from typing import Any

from revstore.common.gil import paced, pause_if_due
from revstore.common.native import perf_counter
from revstore.common.steps import clear
from revstore.errors import CorruptionError, StorageError, UsageError
from revstore.interfaces.backend import Durability, KeyspaceBatch, Pair, WriteBatch
from revstore.types import Event
from revstore_member.state.mvcc.checked import CheckedBackend, Previous
from revstore_member.state.mvcc.checks.checksums import FLUSH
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
from revstore_member.state.mvcc.writes.deletions import omitted_rows, parkable_keys
from revstore_member.state.mvcc.writes.disk_room import DiskRoom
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

_get_key = itemgetter(0)


class FlushJob:
    """One flush: created by ``Flushes.begin``, completed by ``Flushes.end``."""

    __slots__ = (
        "_backend",
        "_room",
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
        room: DiskRoom,
    ) -> None:
        self._backend = backend
        self._room = room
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
            parked = self._choose_parked()
            self._prewrite_replaced(parked)
            batch = self._batch()
            _drop_copies(batch.keyspace(REPLACED), parked)
            started = perf_counter()
            self._backend.write(batch, self.durability, self._previous(batch), parked)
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

    # ----- deletions

    def _choose_parked(self) -> dict[bytes, int]:
        """Return the keys whose deleted rows stay in place, for lack of room."""
        overlay = self.overlay
        copied_bytes = overlay.moved + overlay.omitted
        if not copied_bytes or self._room.fits(overlay.size + copied_bytes):
            return {}
        return parkable_keys(overlay)

    def _prewrite_replaced(self, parked: Mapping[bytes, int]) -> None:
        """Write the rows replaced by large deletions, whose events omit them.

        They could add up to the whole store, too much for one batch (invariant 3).
        """
        if not self.overlay.without_prev:
            return
        level = min(Durability.ORDERED, self.durability)
        with self._backend.snapshot() as view:
            for pairs in omitted_rows(self.overlay, view, parked):
                batch = WriteBatch()
                batch.keyspace(REPLACED).puts = pairs
                self._backend.write(batch, level)


def _drop_copies(replaced: KeyspaceBatch, parked: Mapping[bytes, int]) -> None:
    """Remove the rows that stay in CURRENT from the puts to REPLACED."""
    if parked and replaced.puts:
        row_keys = {put_key(parked[key], key) for key in paced(list(parked))}
        replaced.puts = [row for row in paced(replaced.puts) if row[0] not in row_keys]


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
