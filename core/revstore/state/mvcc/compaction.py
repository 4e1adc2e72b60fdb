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
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from revstore.state.mvcc.changes import Change, ChangeReader, Position
from revstore.state.mvcc.hashing import HashJob, HashResult
from revstore.state.mvcc.layers import Layers
from revstore.state.mvcc.meta_row import StoreState
from revstore.state.mvcc.system import system_scan
from revstore.state.mvcc.tables import (
    CHANGES,
    REPLACED,
    SUPERSEDED,
    VERSIONS,
    deletion_key,
    log_key,
    put_key,
    version_key,
)

_HASHES_MAX = 10
_PENDING_MAX = 10
_BACKLOG_MAX = 10_000
"""Number of unflushed deletes at which compaction pauses."""


class Compactor:
    """Runs compactions incrementally."""

    def __init__(
        self, layers: Layers, state: StoreState, batch_limit: int, with_hashes: bool
    ) -> None:
        self._layers = layers
        self._batch_limit = batch_limit
        self._with_hashes = with_hashes
        self.compact_revision = state.compact_revision
        self.finished = state.finished
        self._pending = list(state.pending)
        self._started = state.deleting
        self._goal: int | None = None
        self._position: Position | None = None
        self._reader = ChangeReader()
        self._job: HashJob | None = None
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

    def pending(self) -> bool:
        """Return whether there are rows to delete."""
        return bool(self._pending)

    def wants_flush(self) -> bool:
        """Return whether compaction is waiting for a flush."""
        if not self._pending:
            return False
        return self._layers.base < self._pending[0][1] or self._is_backlogged()

    def _is_backlogged(self) -> bool:
        return len(self._layers.active.compacted.get(CHANGES, ())) >= _BACKLOG_MAX

    @contextmanager
    def pin(self, revision: int) -> Iterator[None]:
        """Protect a revision and all later ones from compaction."""
        self._pins[revision] += 1
        try:
            yield
        finally:
            self._unpin(revision)

    def _unpin(self, revision: int) -> None:
        self._pins[revision] -= 1
        if not self._pins[revision]:
            del self._pins[revision]

    def hash_job(self, compact_revision: int, revision: int) -> HashJob:
        """Create a HashKV job, which pins the rows that it reads until it is closed."""
        self._pins[compact_revision] += 1
        return HashJob(
            self._layers,
            compact_revision,
            revision,
            lambda: self._unpin(compact_revision),
        )

    def step(self) -> bool:
        """See ``Store.compaction_step``."""
        if not self._pending:
            return False
        previous, target = self._pending[0]
        # Wait for a flush (invariant 2).
        if self._layers.base < target or self._is_backlogged():
            return False
        if self._with_hashes and not self._started and target not in self.hashes:
            self._hash_step(previous, target)
            return True
        if self._goal is None and not self._begin_pass(target):
            return False
        goal, position = self._goal, self._position
        assert goal is not None
        assert position is not None
        changes, self._position = self._reader.read(
            self._layers.snapshot, position, goal + 1, self._batch_limit
        )
        self._delete(changes, goal)
        self._layers.active.dirty = True
        if self._position is None:
            self._end_pass(goal)
        return bool(self._pending)

    def _hash_step(self, previous: int, target: int) -> None:
        if self._job is None:
            self._job = HashJob(
                self._layers,
                previous,
                target,
                lambda: None,
                compacting=True,
            )
        if self._job.step(self._batch_limit):
            self.hashes[target] = self._job.result
            self._job = None
            while len(self.hashes) > _HASHES_MAX:
                del self.hashes[next(iter(self.hashes))]

    def _begin_pass(self, target: int) -> bool:
        # Keep the rows that pinned readers can see (invariant 3).
        goal = min([target, *self._pins])
        if goal <= self.finished:
            return False
        self._goal = goal
        # Deletions at the previous pass's last revision were kept for watchers; remove
        # them now.
        self._position = (max(self.finished, 0), 0)
        self._started = True
        self._delete_superseded(goal)
        return True

    def _delete_superseded(self, goal: int) -> None:
        # These go first. A superseded put that outlived its key's deletion would bring
        # the key back in a backup.
        end = log_key(goal + 1, 0, False)
        if superseded := system_scan(self._layers, SUPERSEDED, b"", end):
            rows = self._layers.active.system.setdefault(SUPERSEDED, {})
            rows.update(dict.fromkeys(key for key, _ in superseded))

    def _end_pass(self, goal: int) -> None:
        self.finished = goal
        self._reader = ChangeReader()  # Free its index.
        self._goal = None
        if goal >= self._pending[0][1]:
            del self._pending[0]
            self._started = False

    def _delete(self, changes: list[Change], goal: int) -> None:
        """Queue the deletes for ``changes`` in the overlay."""
        compacted = self._layers.active.compacted
        change_deletes = compacted.setdefault(CHANGES, [])
        replaced_deletes = compacted.setdefault(REPLACED, [])
        version_deletes = compacted.setdefault(VERSIONS, [])
        for change in changes:
            main, key, replaced = change.main, change.key, change.replaced
            if change.deleted and main < goal:
                change_deletes.append(deletion_key(main, change.sub))
            # An earlier pass kept only this deletion, not the row that it replaced.
            if main <= self.finished:
                continue
            if replaced:
                change_deletes.append(put_key(replaced, key))
                replaced_deletes.append(put_key(main, key))
            if change.indexed:
                version_deletes.append(version_key(key, main))
