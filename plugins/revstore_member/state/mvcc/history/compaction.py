"""Deletes compacted history in bounded steps.

Let P be the revision up to which the store is physically compacted. Each change in (P,
R] replaced at most one row. A compaction to R deletes exactly these replaced rows, the
changes that wrote them, and the deletions before R. The changes in (P, R] therefore
identify everything to be deleted, and no value or other part of the store is read. A
deletion at R itself is kept for watches that start at R, and is deleted by the next
compaction.

Invariants:

1. A replaced row and the change that wrote it are deleted in one atomic batch, so that
   each change in the backend has its row.
2. Only flushed changes are compacted. The deletes are added to the overlay's batch.
3. Rows that a pinned reader at revision N can see are kept: nothing after N is
   compacted.
4. A pass restarts after a crash; deleting a missing row has no effect. If the
   compaction had already started deleting, no hash is kept for it.
5. A hash reads the whole store, so it is computed only if configured or requested.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from revstore.common.steps import Job, Steps
from revstore_member.state.mvcc.bulk.batches import RowBatch, read_batch
from revstore_member.state.mvcc.checks.hashing import HashResult, OpenView, hash_kv
from revstore_member.state.mvcc.history.log_pages import PAGES
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.tables import (
    CHANGES,
    REPLACED,
    SUPERSEDED,
    VERSIONS,
    log_key,
    put_key,
    revision_prefix,
    version_key,
)
from revstore_member.state.mvcc.writes.disk_room import DiskRoom
from revstore_member.state.mvcc.writes.flush_limits import FlushLimits
from revstore_member.state.mvcc.writes.layers import Layers

_HASHES_MAX = 10
_PENDING_MAX = 10
_BACKLOG_MAX = 10_000
"""Number of unflushed deletes at which compaction pauses in an idle store."""
_TIGHT_BACKLOG_MAX = 250
"""The same on a disk that has no room for ``_BACKLOG_BYTES``."""
_BACKLOG_BYTES = 128 << 20
"""Each delete may copy a page in each of three keyspaces, before the old ones are free."""
_BACKLOG_PER_CHANGE = 2
"""Each unflushed change allows this many more. It makes one row obsolete on average, so
compaction gains on any rate of writes."""


class Compactor:
    """Runs compactions incrementally."""

    def __init__(
        self,
        layers: Layers,
        open_view: OpenView,
        state: StoreState,
        batch_limit: int,
        with_hashes: bool,
        flush_limits: FlushLimits,
        room: DiskRoom,
    ) -> None:
        self._room = room
        self._backlog_max = _BACKLOG_MAX
        self._flush_limits = flush_limits
        self._layers = layers
        self._open_view = open_view
        self._batch_limit = batch_limit
        self._with_hashes = with_hashes
        self._requested_hashes = 0
        self.compact_revision = state.compact_revision
        self.finished = state.finished
        self._pending = list(state.pending)
        self._started = state.deleting
        self._goal: int | None = None
        self._position = b""
        """The row of CHANGES at which the pass continues."""
        self._hashing: Steps[HashResult] | None = None
        self.job: Job[Any] | None = None
        """Work that the last step has offered to another thread."""
        self._pins: Counter[int] = Counter()
        self.hashes: dict[int, HashResult] = {}
        """HashKV results for the most recent compactions, keyed by revision."""

    def state(self, revision: int, index: int, term: int) -> StoreState:
        """Return the state to write to META when the active overlay is flushed."""
        return StoreState(
            applied_index=index,
            applied_term=term,
            revision=revision,
            compact_revision=self.compact_revision,
            finished=self.finished,
            pending=tuple(self._pending),
            deleting=self._started,
        )

    def schedule(self, revision: int) -> None:
        """Queue a compaction. The revision must already have been validated."""
        self._pending.append((self.compact_revision, revision))
        if len(self._pending) > _PENDING_MAX:
            # The first may be in progress, so drop the second. A later compaction
            # covers its rows.
            del self._pending[1]
        self.compact_revision = revision

    def request_hashes(self) -> None:
        """Keep the hashes of the next few compactions, whatever the options say."""
        self._requested_hashes = _HASHES_MAX

    def is_deleting_up_to(self, revision: int) -> bool:
        """Return whether rows up to a revision are about to go. A pin may last long."""
        return self.pending() and self.finished < min([revision, *self._pins])

    def pending(self) -> bool:
        """Return whether there are rows to delete."""
        return bool(self._pending)

    def wants_flush(self) -> bool:
        """Return whether compaction is waiting for a flush."""
        if not self._pending:
            return False
        return self._layers.base < self._pending[0][1] or self._is_backlogged()

    def _is_backlogged(self) -> bool:
        active = self._layers.active
        flushing = self._layers.flushing or active
        changes = max(len(active.events), len(flushing.events))
        backlog = len(active.compacted.get(CHANGES, ()))
        # On a slow disk, the log's syncs would wait behind the pages of so many deletes.
        backlog_max = self._backlog_max * self._flush_limits.room_share
        return backlog >= backlog_max + _BACKLOG_PER_CHANGE * changes

    @contextmanager
    def pin(self, revision: int) -> Iterator[None]:
        """Protect a revision and all later ones from compaction."""
        self._pins[revision] += 1
        try:
            yield
        finally:
            self._pins[revision] -= 1
            if not self._pins[revision]:
                del self._pins[revision]

    def close(self) -> None:
        """Abandon a hash that is in progress."""
        if self._hashing is not None:
            self._hashing.close()
        self._hashing = self.job = None

    def step(self) -> bool:
        """See ``Store.compaction_step``."""
        if not self._pending:
            return False
        previous, target = self._pending[0]
        # Wait for a flush (invariant 2).
        if self._layers.base < target or self._is_backlogged():
            return False
        wants_hash = self._with_hashes or self._requested_hashes > 0
        if wants_hash and not self._started and target not in self.hashes:
            self._hash_step(previous, target)
            return True
        if self._goal is None and not self._begin_pass(target):
            return False
        assert self._goal is not None
        self._delete_step(self._goal)
        return bool(self._pending)

    def _hash_step(self, previous: int, target: int) -> None:
        steps = self._hashing or hash_kv(
            self._layers, self._open_view, previous, target, compacting=True
        )
        self._hashing = self.job = None
        try:
            self.job = next(steps)
            self._hashing = steps
        except StopIteration as end:
            self.hashes[target] = end.value
            self._requested_hashes -= 1
            while len(self.hashes) > _HASHES_MAX:
                del self.hashes[next(iter(self.hashes))]

    def _begin_pass(self, target: int) -> bool:
        # Keep the rows that pinned readers can see (invariant 3).
        goal = min([target, *self._pins])
        if goal <= self.finished:
            return False
        has_room = self._room.fits(_BACKLOG_BYTES)
        self._backlog_max = _BACKLOG_MAX if has_room else _TIGHT_BACKLOG_MAX
        self._goal = goal
        # Deletions at the previous pass's last revision were kept for watchers; remove
        # them now.
        self._position = revision_prefix(max(self.finished, 0), True)
        self._started = True
        self._delete_superseded(goal)
        return True

    def _delete_superseded(self, goal: int) -> None:
        # These go first. A superseded put that outlived its key's deletion would bring
        # the key back in a backup.
        end = log_key(goal + 1, 0, False)
        if superseded := SystemTables(self._layers).scan(SUPERSEDED, b"", end):
            rows = self._layers.active.system.setdefault(SUPERSEDED, {})
            rows.update(dict.fromkeys(key for key, _ in superseded))

    def _end_pass(self, goal: int) -> None:
        self.finished = goal
        self._goal = None
        if goal >= self._pending[0][1]:
            del self._pending[0]
            self._started = False

    def _delete_step(self, goal: int) -> None:
        """Queue the deletes for the next changes in the overlay."""
        view = self._layers.checked_view()
        bounds = self._position, revision_prefix(goal + 1, False)
        changes, resume = read_batch(view, CHANGES, *bounds, self._batch_limit)
        overlay = self._layers.active
        obsolete = obsolete_keys(changes, self.finished, goal)
        for keyspace, keys in zip((CHANGES, REPLACED, VERSIONS), obsolete, strict=True):
            overlay.compacted.setdefault(keyspace, []).extend(keys)
        overlay.dirty = True
        if resume is None:
            self._end_pass(goal)
        else:
            self._position = resume


def obsolete_keys(changes: RowBatch, finished: int, goal: int) -> list[list[bytes]]:
    """Return the keys to delete from CHANGES, REPLACED and VERSIONS for these changes.

    Kernel: ``pages_kernel.obsolete_keys`` (tests/system/kernels/compare_history.py).
    """
    if PAGES.code is not None:
        keys = PAGES.accept(PAGES.code.obsolete_keys(changes, finished, goal))
        if keys is not None:
            return keys
    in_changes: list[bytes] = []
    in_replaced: list[bytes] = []
    in_versions: list[bytes] = []
    for row_key, value in changes.pairs():
        change = decode_change(row_key, value)
        if change.deleted and change.main < goal:
            in_changes.append(row_key)
        # An earlier pass kept only this deletion, not the row that it replaced.
        if change.main <= finished:
            continue
        if change.replaced:
            in_changes.append(put_key(change.replaced, change.key))
            in_replaced.append(put_key(change.main, change.key))
        if change.indexed:
            in_versions.append(version_key(change.key, change.main))
    return [in_changes, in_replaced, in_versions]
