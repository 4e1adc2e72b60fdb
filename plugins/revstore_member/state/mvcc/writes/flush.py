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
6. Puts stay in columns until the engine reads them, so no step builds an object for each
   row. Only parking needs the pairs.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Mapping
from operator import itemgetter
from typing import Any, NamedTuple

from revstore.common.gil import paced, pause_if_due
from revstore.common.native import perf_counter
from revstore.common.steps import clear
from revstore.errors import CorruptionError, StorageError, UsageError
from revstore.interfaces.backend import Durability, KeyspaceBatch, Pair, WriteBatch
from revstore.interfaces.backend_tools import ColumnBatch, PutColumns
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


class _History(NamedTuple):
    """What a flush derives from its events."""

    changes: PutColumns
    replaced: PutColumns
    """The sorted rows of CHANGES and REPLACED."""
    version_keys: dict[bytes, bytes | None]
    """The new keys of VERSIONS. Each has None, because it replaces no row."""
    stored: dict[bytes, bytes | None]
    """The ``prev`` of each key's first event, which replaced its row in CURRENT."""
    deletions: int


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
            batch, previous = self._batch()
            _drop_copies(batch.keyspace(REPLACED), parked)
            started = perf_counter()
            self._backend.write(batch, self.durability, previous, parked)
            self.write_s = perf_counter() - started
            self._read_key_sums()
            if len(self.overlay.events) > FREE_INLINE_MAX:
                copies = _copy_puts(batch)  # Invariant 4.
                del batch, previous
                for _ in clear(*copies):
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

    def _batch(self) -> tuple[WriteBatch, Previous]:
        """Return the batch, and the rows that it replaces, as far as they are known."""
        overlay = self.overlay
        events = overlay.events
        history = _history(events, overlay.preds, overlay.indexed)
        self.puts = len(events) - history.deletions
        _, version_keys = _sort(history.version_keys)
        batch = WriteBatch()
        for name, row_keys in overlay.compacted.items():
            batch.keyspace(name).deletes = row_keys
        _add(batch, CHANGES, history.changes, [])
        _add(batch, REPLACED, history.replaced, [])
        _add(batch, VERSIONS, PutColumns(version_keys, [b""] * len(version_keys)), [])
        for name, rows in ((CURRENT, overlay.records), *overlay.system.items()):
            _add(batch, name, *_sort(rows))
        batch.put(META, STATE_KEY, encode_state(self.state))
        for position in paced(overlay.without_prev):
            history.stored.pop(events[position].key, None)
        return batch, {CURRENT: history.stored, VERSIONS: history.version_keys}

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


def _copy_puts(batch: WriteBatch) -> list[list[Any]]:
    """Return new lists with the objects of a batch's puts, to be cleared in steps.

    The batch's own lists must stay as they are, since the backend may have kept them.
    """
    copies: list[list[Any]] = []
    for changes in batch.keyspaces.values():
        puts = changes.read_puts()
        columns = (
            (puts.key_list, puts.value_list)
            if isinstance(puts, PutColumns)
            else (puts,)
        )
        copies += [list(paced(column)) for column in columns]
    return copies


def _add(batch: WriteBatch, name: str, puts: PutColumns, deletes: list[bytes]) -> None:
    """Give a keyspace its puts, and more deletes."""
    changes = ColumnBatch(puts)
    changes.deletes = batch.keyspace(name).deletes + deletes
    batch.keyspaces[name] = changes


def _history(events: list[Event], preds: list[bytes], indexed: list[int]) -> _History:
    """Derive the history's rows in one pass over the events.

    Kernel: ``flush_kernel.history`` (tests/system/kernels/compare_flush.py).
    """
    if FLUSH.code is not None:
        return _History(*FLUSH.code.history(events, preds, indexed))
    changes: list[Pair] = []
    replaced: list[Pair] = []
    versions: dict[bytes, bytes | None] = {}
    stored: dict[bytes, bytes | None] = {}
    deletions = 0
    is_indexed = set(indexed)
    is_sorted, row_key, was_deleted = True, b"", False
    for event, pred in zip(paced(events), preds, strict=True):
        last, row_key = row_key, put_key(event.revision, event.key)
        # Only changes within a transaction can be out of order.
        if event.sub and (row_key < last or (was_deleted and not event.deleted)):
            is_sorted = False
        was_deleted = event.deleted
        stored.setdefault(event.key, event.prev)
        if event.deleted or len(changes) in is_indexed:
            versions[version_key(event.key, event.revision)] = None
        if event.prev is not None:
            replaced.append((row_key, event.prev))
        if event.deleted:
            key = deletion_key(event.revision, event.sub)
            changes.append((key, deletion_value(pred, event.key)))
            deletions += 1
        elif event.prev is None and not event.sub:
            changes.append((row_key, FIRST_PUT))
        else:
            value = put_value(pred, event.sub, len(changes) in is_indexed)
            changes.append((row_key, value))
    if not is_sorted:
        changes.sort(key=_get_key)
        replaced.sort(key=_get_key)
    columns = PutColumns.of(changes), PutColumns.of(replaced)
    return _History(*columns, versions, stored, deletions)


def _sort(rows: Mapping[bytes, bytes | None]) -> tuple[PutColumns, list[bytes]]:
    """Return the rows that have a value, and the keys of the others, in key order.

    This never holds the GIL for long.

    Kernel: ``flush_kernel.split_sorted`` (tests/system/kernels/compare_flush.py).
    """
    if FLUSH.code is not None:
        return FLUSH.code.split_sorted(rows)
    keys = list(rows)
    boundaries = sorted(keys[_SORT_CHUNK_KEYS::_SORT_CHUNK_KEYS])
    parts: list[list[bytes]] = [[] for _ in range(len(boundaries) + 1)]
    for key in paced(keys):
        parts[bisect(boundaries, key)].append(key)
    put_keys: list[bytes] = []
    values: list[bytes] = []
    deletes: list[bytes] = []
    for part in parts:
        if len(parts) > 1:
            pause_if_due()
        for key in sorted(part):
            if (value := rows[key]) is None:
                deletes.append(key)
            else:
                put_keys.append(key)
                values.append(value)
    return PutColumns(put_keys, values), deletes
