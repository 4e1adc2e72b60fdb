# Generated from revstore_library/store/recipes/aio/idle_worker.py by tests.tools.make_sync; do not edit.
"""Waits for a job, in such a way that a new one does not wake every idle worker.

Workers that are woken for a job that another one gets form a line. Each watches the key
of the one ahead, and only then the queue. Claims do not depend on the line, so it does
no harm if several workers believe that they are first.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Generic

from revstore.errors import ApiError, Unavailable
from revstore_library.store.arguments import time_left
from revstore_library.store.recipes.attempts import QueueKeys
from revstore_library.store.recipes.queue_hints import QueueHints
from revstore_library.store.recipes.sync.access import (
    claim_lease,
    raise_unless_compacted,
)
from revstore_library.store.recipes.sync.job import Job
from revstore_library.store.recipes.sync.search import Search
from revstore_library.store.sync.lease import Lease
from revstore_library.store.sync.store import Store
from revstore_library.store.txn import Get, Put
from revstore_library.store.values import RangeResult, V, WatchCanceled

CROWDED_S = 30.0
"""The line costs writes, so workers stop joining it when no jobs arrive."""
STANDBY_S = 1.0
"""Workers in line look for a job this often, since the first may be paused or dead."""
LOST_RACES_MAX = 4
"""After this many, a worker assumes that it is not the only first, and joins again."""
PLACE_TTL_S = 10
"""A place is not renewed, so the line dissolves while the queue is empty."""


class IdleWorker(Generic[V]):
    """One worker's wait for its next job."""

    def __init__(
        self,
        store: Store,
        queue: QueueKeys,
        hints: QueueHints,
        search: Search[V],
    ) -> None:
        self._store = store
        self._line = queue.idle
        self._hints = hints
        self._search = search
        self._place: Lease | None = None

    def wait(self, deadline: float | None) -> Job[V] | None:
        """Claim a job; return None at the deadline."""
        clock = self._store._connection.clock
        job = None
        while job is None and time_left(deadline) != 0:
            try:
                if clock() < self._hints.crowded_until:
                    job = self._wait_in_line(deadline)
                job = job or self._watch_queue(deadline)
            finally:
                self._leave_line()
            if job is None and self._search.was_beaten:
                self._hints.crowded_until = clock() + CROWDED_S
        return job

    def _watch_queue(self, deadline: float | None) -> Job[V] | None:
        """The first in line keeps its place when a passing worker takes a job."""
        for _ in range(1 if self._place is None else LOST_RACES_MAX):
            job = self._search.wait(deadline)
            if not self._search.was_beaten:
                break
        return job

    def _wait_in_line(self, deadline: float | None) -> Job[V] | None:
        """Return None at the head of the line, and at the deadline."""
        ahead, revision = self._join_line()
        if ahead is None:
            return None
        watcher = self._store.watch(ahead, start_revision=revision + 1, puts=False)
        try:
            with watcher:
                while (left_s := time_left(deadline)) != 0:
                    if watcher.next_event(min(left_s or STANDBY_S, STANDBY_S)):
                        break
                    if job := self._search.claim_next():
                        return job
        except WatchCanceled as canceled:
            raise_unless_compacted(canceled)
        return None

    def _join_line(self) -> tuple[bytes | None, int]:
        """Return the key of the worker ahead, if any, and a revision that has it."""
        try:
            self._place = claim_lease(self._store, PLACE_TTL_S)
            put = Put(b"%s%x" % (self._line, self._place.id), b"", self._place)
            result = self._store.txn([], [Get(prefix=self._line), put])
        except ApiError:
            return None, 0  # As when the store is full. A worker can wait without it.
        line = result.results[0]
        assert isinstance(line, RangeResult)
        last = max(line.kvs, key=lambda pair: pair.create_revision, default=None)
        return (None if last is None else last.key), result.revision

    def _leave_line(self) -> None:
        place, self._place = self._place, None
        if place is not None:
            with suppress(ApiError, Unavailable):  # Then it has expired, or will.
                place.revoke()
