"""The MVCC store: versioned keys on top of any ordered backend.

Invariants:

1. The store is single-threaded; only ``FlushJob.run`` may run on another thread.
2. An applied change is visible immediately. It reaches the backend with a later flush,
   in one atomic batch with the applied index. A crash reverts the store to an earlier
   flush; replaying the same entries produces the same state.
3. Neither memory usage nor startup time grows with the number of keys: opening reads
   only the META row and the record of restores.

``Store.flushes`` runs the flushes, and ``Store.system`` has the system keyspaces.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, TypeVar

from revstore import errors
from revstore.common.steps import Job, Steps, finish, finished, within
from revstore.interfaces.backend import Backend
from revstore.interfaces.recoveries import Recoveries
from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import BATCH_ROWS
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.hashing import HashResult, hash_kv
from revstore_member.state.mvcc.flushes import Flushes
from revstore_member.state.mvcc.head import Head
from revstore_member.state.mvcc.history.changes_reader import Offloading, read_events
from revstore_member.state.mvcc.history.compaction import Compactor
from revstore_member.state.mvcc.history.log_pages import JoinHints
from revstore_member.state.mvcc.history.page_values import NO_PREVIOUS, Selection
from revstore_member.state.mvcc.history.skips import Skips
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.key_ranges import ALL_KEYS, KeyRanges
from revstore_member.state.mvcc.reads.query import RangeQuery, RangeResult, bounds
from revstore_member.state.mvcc.reads.ranges import (
    FIRST_ROWS,
    KvsCallback,
    RowCallback,
    Totals,
    is_plain,
    read_chunks,
    read_plain,
    read_range,
)
from revstore_member.state.mvcc.reads.view import ReadTxn, View
from revstore_member.state.mvcc.rows.meta_row import read_state
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.mvcc.rows.recoveries_row import (
    RECOVERIES_KEY,
    decode_recoveries,
    encode_recoveries,
)
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.suspended import SuspendedSnapshot
from revstore_member.state.mvcc.tables import CLUSTER
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS, Layers
from revstore_member.state.mvcc.writes.overlay import Overlay
from revstore_member.state.mvcc.writes.pace import Pace
from revstore_member.state.mvcc.writes.write import WriteTxn

T = TypeVar("T")


class Store(Head):
    """An open store; see the invariants above."""

    def __init__(self, backend: Backend, options: StoreOptions | None = None) -> None:
        """Open the store in a backend.

        Raises:
            FormatError: the data is not in the current format; see ``migrations``.
            CorruptionError: the META row cannot be read.
            StorageError: the backend failed.
        """
        self.backend = checked(backend)
        """The backend with checksums. All rows must be read and written through it."""
        self._options = options = options or StoreOptions()
        self.flushes = Flushes(self, self.backend, options, self._keep_undrained)
        self._closed = False
        self.uses_range_tombstones = options.range_tombstones
        self.pace = Pace()
        self._load()
        self.system = SystemTables(self.layers)

    def _load(self) -> None:
        """Load the state from the backend."""
        backend = self.backend
        options = self._options
        snapshot = backend.snapshot()
        try:
            state = read_state(snapshot)
            recoveries = decode_recoveries(snapshot.get(CLUSTER, RECOVERIES_KEY))
            if backend.capabilities.persistent:
                backend.sync()
            self.flushes.size_next()
        except BaseException:
            snapshot.close()
            raise
        self.revision = state.revision
        self.recoveries = recoveries
        """The record of restores and forced recoveries. Other threads may read it."""
        self.skips = Skips.of(recoveries)
        self.applied_index = state.applied_index
        self.applied_term = state.applied_term
        self._suspended = False
        self.half_applied = False
        self.layers = Layers(snapshot, state.revision, self.pace)
        self._drained = 0
        self._undrained: list[Event] = []
        self.superseded = False
        self._compactor = Compactor(
            self.layers,
            backend.snapshot,
            state,
            options.compaction_batch_limit,
            options.compaction_hashes,
            self.flushes.limits,
            self.flushes.room,
        )
        self.flushes.reset(self._compactor)

    def suspend(self) -> None:
        """Release the backend until ``reload``, so that it can be replaced.

        Unflushed changes are dropped. Until ``reload`` there must be no writes or
        flushes. Reads fail with INSTALLING, except in the cluster, alarm and auth
        keyspaces. Ranges and hashes already in progress fail with INSTALLING even after
        ``reload``.

        Raises:
            StorageError: the backend failed.
        """
        layers = self.layers
        old = layers.snapshot
        layers.use_view(SuspendedSnapshot(self.system))
        self.layers = Layers(layers.snapshot, layers.base)
        self.system.move_to(self.layers)
        # Reads in progress now reach the suspended view, and fail.
        layers.active = Overlay()
        layers.flushing = None
        layers.tombstones = []
        self._suspended = True
        self._compactor.close()
        old.close()

    def reload(self) -> None:
        """Reload the state after the backend's contents have been replaced.

        Unflushed changes are dropped.

        Raises:
            FormatError: the data was written by a newer version.
            StorageError: the backend failed.
        """
        old = self.layers.snapshot
        self._load()
        self.system.move_to(self.layers)
        old.close()

    @property
    def compact_revision(self) -> int:
        """The latest compacted revision, or -1 if never compacted."""
        return self._compactor.compact_revision

    def set_applied(self, index: int, term: int) -> None:
        """Advance the applied index, which is flushed with the entry's effects."""
        self.applied_index = index
        self.applied_term = term
        self.layers.active.dirty = True

    # ----- reads

    def get(self, key: bytes, revision: int = 0) -> bytes | None:
        """Return a key's row at a revision (the current one if ``revision`` <= 0).

        Raises:
            ApiError: COMPACTED or FUTURE_REV.
            StorageError: the backend failed.
        """
        is_current = revision <= 0 and not self.half_applied
        resolved = None if is_current else self._resolve_revision(revision)
        return self.layers.get(key, resolved)

    def range(self, query: RangeQuery) -> RangeResult:
        """Read a range at one revision, in a single call.

        Raises:
            ApiError: COMPACTED or FUTURE_REV.
            StorageError: the backend failed.
        """
        rows: list[bytes] = []
        started = self.begin_range(query, rows.extend)
        more, count = started if isinstance(started, Totals) else finish(started)
        return RangeResult(rows, more, count, self.revision)

    def begin_range(
        self, query: RangeQuery, emit: RowCallback, emit_kvs: KvsCallback | None = None
    ) -> Totals | Steps[Totals]:
        """Read a range at one revision, incrementally unless it is short.

        ``emit`` receives the rows page by page, except for the pages that are cheaper
        to pass to ``emit_kvs``. Writes, flushes and compactions may run between steps
        without affecting the result.

        Raises:
            ApiError: COMPACTED or FUTURE_REV, never raised by later steps.
            StorageError: the backend failed.
        """
        resolved = self._resolve_revision(query.revision)
        span = bounds(query.key, query.end) if is_plain(query) else None
        if span is None:
            steps = read_range(self.view(query.revision), query, emit)
        else:
            # One page often holds the whole range, which then needs no view and no pin.
            limit = query.limit
            first_rows = PAGE_ROWS if query.keys_only else FIRST_ROWS
            page_limit = limit if 0 < limit < first_rows else first_rows
            emit_kvs = None if query.keys_only else emit_kvs
            lo, hi = span
            layers = self.layers
            if emit_kvs and (
                framed := layers.maybe_frame_page(lo, hi, resolved, page_limit)
            ):
                pieces, count, last, resume = framed
                emit_kvs(pieces)
            else:
                rows, resume = layers.page(
                    lo, hi, resolved, page_limit, query.keys_only
                )
                count = len(rows)
                last = decode_key(rows[-1]) if rows and resume is not None else b""
                emit(rows)
            if resume is None:
                return Totals(False, count)
            view = self.view(query.revision)
            steps = read_plain(view, query, resume, hi, emit, emit_kvs, count, last)
            # At the limit only the count remains, which begins below, before writes
            # make this revision old. Further rows wait for the next step.
            if count != limit:
                return self._pinned(resolved or self.revision, steps)
        # Most ranges are short, so the first step is often the only one.
        try:
            next(steps)
        except StopIteration as end:
            totals: Totals = end.value
            return totals
        return self._pinned(resolved or self.revision, steps)

    def begin_read(self) -> ReadTxn:
        """Start reading the current state. Finish before calling the store again."""
        return ReadTxn(self.view(), self.revision, self.compact_revision, self.skips)

    def read(self, work: Callable[[ReadTxn], Steps[T]]) -> Steps[T]:
        """Run an incremental read that may access any uncompacted revision."""
        return self._pinned(self.compact_revision, work(self.begin_read()))

    def _pinned(self, revision: int, steps: Steps[T]) -> Steps[T]:
        """Keep ``revision`` pinned while ``steps`` runs."""
        return within(self.pin(revision), steps)

    def view(self, revision: int = 0, page_rows: int = PAGE_ROWS) -> View:
        """Return a view at a revision (the current one if ``revision`` <= 0).

        To keep using it after later writes, protect its revision with ``pin``.

        Raises:
            ApiError: COMPACTED or FUTURE_REV.
        """
        pinned = self._resolve_revision(revision) or self.revision
        # If the state is replaced later, reads through these layers fail.
        return View(
            self.layers,
            lambda: self._resolve_revision(pinned, readable=True),
            page_rows,
            pinned,
        )

    def pin(self, revision: int) -> AbstractContextManager[None]:
        """Protect a revision and all later ones from compaction."""
        return self._compactor.pin(revision)

    def range_chunks(
        self, query: RangeQuery, rows: int = 1000, count: bool = True
    ) -> Iterator[RangeResult]:
        """Read a range in bounded chunks, all at the same revision.

        The first chunk determines the revision and protects it from compaction. Writes,
        flushes and compactions may run between chunks. ``more`` is set on all chunks
        but the last, where it means the same as for ``range``. ``count`` is the number
        of keys in the range, and is set only on the last chunk. If ``limit`` truncates
        the range, counting the remaining keys takes time. With ``count=False`` they are
        not counted, and ``more`` then means that there may be more. Only the last chunk
        may be empty.

        Raises:
            ApiError: COMPACTED or FUTURE_REV, on the first chunk.
            StorageError: the backend failed.
        """
        view = self.view(query.revision, rows)
        with self.pin(query.revision if query.revision > 0 else self.revision):
            for chunk, totals in read_chunks(view, query, count):
                yield RangeResult(chunk, totals.more, totals.keys, self.revision)

    def _resolve_revision(self, revision: int, *, readable: bool = False) -> int | None:
        """Return the revision as ``Layers`` expects it: None for the current one.

        Raises:
            ApiError: COMPACTED or FUTURE_REV, unless ``readable`` is set.
        """
        head = self.revision
        if revision > 0 and not readable:
            if revision > head:
                raise errors.FUTURE_REV.fresh()
            if revision < self.compact_revision or self.skips.end_of(revision):
                raise errors.COMPACTED.fresh()
        if revision <= 0 or revision == head:
            # The newest rows may belong to a transaction that is not committed yet.
            return head if self.half_applied else None
        return revision

    # ----- writes

    def begin(self) -> WriteTxn:
        """Start a transaction. Commit or abort it before starting another."""
        return WriteTxn(self, self.revision + 1, self._compactor.compact_revision)

    def jump_to(self, revision: int) -> None:
        """Advance to a later revision, and change no key. Raises: StorageError."""
        txn = WriteTxn(self, revision, self.compact_revision)
        txn.put_placeholder()
        txn.commit()

    def run_step(self, steps: Steps[object]) -> None:
        """Run one step of a transaction. Raises: StopIteration after the last one."""
        is_unfinished = False
        try:
            next(steps)
            is_unfinished = True
        finally:
            self.half_applied = is_unfinished

    def undo(self) -> None:
        """Roll back a transaction that was neither committed nor aborted.

        Raises:
            StorageError: the backend failed.
        """
        events = self.layers.active.events
        start = len(events)
        while start and events[start - 1].revision > self.revision:
            start -= 1
        WriteTxn(self, self.revision + 1, self.compact_revision, start).abort()
        self.half_applied = False

    # ----- history

    @property
    def expanding(self) -> bool:
        """True if there are range tombstones; flushes and watchers wait for them."""
        return bool(self.layers.tombstones)

    def expand_step(self) -> None:
        """Run one step of tombstone expansion, if possible. Raises: StorageError."""
        if self.expanding and not self.half_applied:
            self.layers.expand_tombstone()

    @property
    def history_revision(self) -> int:
        """The latest revision up to which the event history is complete."""
        tombstones = self.layers.tombstones
        return tombstones[0].revision - 1 if tombstones else self.revision

    def events(
        self, first_revision: int, limit_revisions: int, limit_bytes: int
    ) -> tuple[list[Event], int]:
        """Like ``read_events``, in a single call."""
        return finish(self.read_events(first_revision, limit_revisions, limit_bytes))

    def read_events(
        self,
        first_revision: int,
        limit_revisions: int,
        limit_bytes: int,
        *,
        previous: bool = False,
        keys: KeyRanges = ALL_KEYS,
        jobs: Offloading | None = None,
        hints: JoinHints | None = None,
    ) -> Steps[tuple[list[Event], int]]:
        """Return events from ``first_revision`` onward, never splitting a revision.

        At least one revision is read if any exists up to ``history_revision``. Also
        returns the revision to resume from. Only changes of ``keys`` are returned. With
        ``previous``, flushed events after the compact revision have their ``prev``.

        Raises:
            ApiError: COMPACTED.
            StorageError: the backend failed.
        """
        if first_revision < self._compactor.compact_revision:
            raise errors.COMPACTED.fresh()
        limits = self.history_revision, limit_revisions, limit_bytes
        selection = Selection(keys, self.compact_revision if previous else NO_PREVIOUS)
        layers = self.layers
        steps = read_events(layers, first_revision, *limits, selection, jobs, hints)
        return self._pinned(first_revision - 1, steps)

    def drain_events(self) -> list[Event]:
        """Return the changes since the last call, up to ``history_revision``."""
        layers = self.layers
        events = layers.active.events
        end = len(events)
        if self.half_applied or layers.tombstones:
            end = layers.active.find_position(self.history_revision + 1)
        drained = self._undrained + events[self._drained : end]
        self._undrained = []
        self._drained = end
        if self.superseded and drained:
            # That revision may still be waiting behind a range tombstone.
            self.superseded = self.expanding
            first = drained[0].revision
            last = drained[-1].revision
            no_limit = 1 << 63
            return finish(read_events(layers, first, last, no_limit, no_limit))[0]
        return drained

    def _keep_undrained(self, frozen: Overlay) -> None:
        self._undrained += frozen.events[self._drained :]
        self._drained = 0

    # ----- hashes

    def hash_kv(self, revision: int = 0) -> HashResult:
        """Like ``hash_kv_steps``, in a single call."""
        while self.expanding and not self.half_applied:
            self.expand_step()
        return finish(self.hash_kv_steps(revision))

    def hash_kv_steps(self, revision: int, rows: int = BATCH_ROWS) -> Steps[HashResult]:
        """Compute etcd's HashKV in steps; other calls are allowed between them.

        Raises:
            ApiError: COMPACTED or FUTURE_REV at once; INSTALLING from a step.
            StorageError: the backend failed.
        """
        if revision > 0 and revision in self._compactor.hashes:
            return finished(self._compactor.hashes[revision])
        upto = self._resolve_revision(revision) or self.revision
        open_view = self.backend.snapshot
        steps = hash_kv(self.layers, open_view, self.compact_revision, upto, rows=rows)
        return self._pinned(self.compact_revision, steps)

    def compaction_hashes(self) -> list[HashResult]:
        """Return recent compaction hashes, newest first. Each covers the revisions
        since the previous compaction."""
        return list(reversed(self._compactor.hashes.values()))

    def request_compaction_hashes(self) -> None:
        """See ``Compactor.request_hashes``."""
        self._compactor.request_hashes()

    # ----- compaction

    def compact(self, revision: int) -> None:
        """Discard the history before a revision; later steps delete its rows.

        Reads below the revision are rejected immediately.

        Raises:
            ApiError: COMPACTED or FUTURE_REV.
        """
        if revision <= self._compactor.compact_revision:
            raise errors.COMPACTED.fresh()
        if revision > self.revision:
            raise errors.FUTURE_REV.fresh()
        self._compactor.schedule(revision)
        self.layers.active.dirty = True

    @property
    def removed_revision(self) -> int:
        """The revision up to which compacted rows have been deleted."""
        return self._compactor.finished

    def compaction_pending(self) -> bool:
        """Return whether compacted rows remain to be deleted."""
        return self._compactor.pending()

    def is_deleting_up_to(self, revision: int) -> bool:
        """Return whether compacted rows up to a revision remain, and no reader pins them."""
        return self._compactor.is_deleting_up_to(revision)

    def compaction_step(self) -> bool:
        """Run a bounded step of compaction.

        Returns True if the next step can run immediately. If it returns False while
        ``compaction_pending`` is True, compaction is waiting for a flush (in which case
        ``Flushes.is_due`` is True) or for a reader of an old revision.

        Raises:
            StorageError: the backend failed.
        """
        return not self._suspended and self._compactor.step()

    @property
    def compaction_job(self) -> Job[Any] | None:
        """Work that the last ``compaction_step`` has offered to another thread."""
        return self._compactor.job

    # ----- recoveries and leases

    def set_recoveries(self, recoveries: Recoveries) -> None:
        """Replace the record, with the same guarantees as ``SystemTables.put``."""
        self.system.put(CLUSTER, RECOVERIES_KEY, encode_recoveries(recoveries))
        self.recoveries = recoveries
        self.skips = Skips.of(recoveries)

    def read_lease_keys(self, lease: int, emit: RowCallback) -> Steps[None]:
        """Pass the keys attached to a lease to ``emit``, in unsorted chunks.

        Raises:
            ApiError: INSTALLING.
            StorageError: the backend failed.
        """
        if self._suspended:
            raise errors.INSTALLING.fresh()
        # Keys hidden by a range tombstone are still listed under their lease.
        view = self.view() if self.expanding else None
        count = 0
        with self.pin(self.revision):
            for keys in self.system.lease_key_pages(self.backend, lease):
                emit(list(filter(view.get, keys)) if view else keys)
                count += len(keys)
                if count >= PAGE_ROWS or not keys:
                    yield

    # ----- the backend

    def renew_snapshot(self) -> None:
        """Replace the read view, so that the backend can free the old view's files.

        Raises:
            StorageError: the backend failed.
        """
        if not self.flushes.is_running and not self._suspended:
            layers = self.layers
            old = layers.snapshot
            layers.use_view(self.backend.snapshot())
            old.close()

    @property
    def size_bytes(self) -> int:
        """The backend's total size."""
        return self.backend.stats().size_bytes

    @property
    def size_in_use_bytes(self) -> int:
        """The portion of ``size_bytes`` that holds live data."""
        return self.backend.stats().size_in_use_bytes

    def close(self) -> None:
        """Drop the read view and unflushed changes. The caller closes the backend."""
        if not self._closed:
            self._closed = True
            self._compactor.close()
            self.layers.tombstones.clear()
            self.layers.snapshot.close()
