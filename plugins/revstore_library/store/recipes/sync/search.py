# Generated from revstore_library/store/recipes/aio/search.py by tests.tools.make_sync; do not edit.
"""Finds a queue's first free job, at a cost that does not depend on the claimed ones.

While there are few claims, a search reads them all. Behind many, it starts at a
``Bookmark``, and learns from the queue's events which earlier jobs have become free.
"""

from __future__ import annotations

from bisect import bisect_left
from contextlib import suppress
from dataclasses import replace
from random import SystemRandom
from typing import Generic

from revstore import errors
from revstore.common.prefixes import prefix_end
from revstore_library.store import calls
from revstore_library.store.arguments import time_left
from revstore_library.store.recipes.attempts import ATTEMPTS, JobKeys, QueueKeys
from revstore_library.store.recipes.queue_hints import Bookmark, Changes, QueueHints
from revstore_library.store.recipes.sync.access import raise_unless_compacted
from revstore_library.store.recipes.sync.claimer import Claimer
from revstore_library.store.recipes.sync.job import Job
from revstore_library.store.sync.store import Store
from revstore_library.store.values import V, WatchCanceled, WatchEvent

FEW_CLAIMS = 48
"""Reading this many costs a fraction of a job."""
CATCH_UP_S = 1.0
"""A busy worker notices this late that a job before its bookmark has become free."""
PROGRESS_RETRY_S = 0.02
"""A server ignores progress requests until the watch has caught up."""
REVISIONS_PER_CLAIM = 4
"""Further behind than this, reading all claims is cheaper than catching up."""
BOOKMARK_S = 60.0
"""A full read this often finds what no event reports, as after a restored backup."""
PAST_A_JOB = b"0"
"""After a job's key, this sorts behind its ``/attempts`` and before the next job."""
LOST_RACES_MAX = 2
"""After this many, a worker reads the free jobs again rather than try the others."""


class _OutdatedListError(Exception):
    """Other workers have been taking the jobs that a search has listed."""


class Search(Generic[V]):
    """One worker's search for its next job."""

    def __init__(
        self,
        store: Store,
        queue: QueueKeys,
        hints: QueueHints,
        claimer: Claimer[V],
        candidates: int,
    ) -> None:
        self._store = store
        self._queue = queue
        self._hints = hints
        self._claimer = claimer
        self._candidates = candidates
        self._clock = store._connection.clock
        self._items = queue.items
        self._claims = queue.claims
        self._tried: set[bytes] = set()
        self.was_beaten = False
        """True if another worker has got the job for which ``wait`` was woken."""

    def claim_next(self) -> Job[V] | None:
        """Claim a job, or return None. It may miss one before the bookmark."""
        bookmark = self._hints.bookmark
        if bookmark is not None and self._clock() - bookmark.updated_at >= CATCH_UP_S:
            bookmark = self._catch_up(bookmark)
        return self._claim_from(bookmark)

    def claim_overlooked(self) -> Job[V] | None:
        """Claim a job that ``claim_next`` has missed, or return None."""
        if (bookmark := self._hints.bookmark) is None:
            return None
        return self._claim_from(self._catch_up(bookmark))

    def wait(self, deadline: float | None) -> Job[V] | None:
        """Claim a job when one becomes free.

        Returns None at the deadline, and also after a race that another worker has won.
        """
        self.was_beaten = False
        bookmark = self._keep_if_useful(self._hints.bookmark, self._store.revision)
        start = 0 if bookmark is None else bookmark.revision + 1
        watcher = self._store.watch(prefix=self._queue.prefix, start_revision=start)
        try:
            with watcher:
                if job := self._claim_from(bookmark):
                    return job
                while batch := watcher.next_batch(time_left(deadline)):
                    changes = Changes(self._queue, batch.events)
                    if bookmark is not None:
                        bookmark = bookmark.after(
                            changes, batch.revision, self._clock()
                        )
                        self._hints.advance(bookmark)
                    if changes.freed:
                        job = self._claim_from(bookmark)
                        self.was_beaten = job is None
                        return job
                    if time_left(deadline) == 0:
                        break
        except WatchCanceled as canceled:
            raise_unless_compacted(canceled)
            self._hints.bookmark = None
        return None

    def _claim_from(self, bookmark: Bookmark | None) -> Job[V] | None:
        bookmark = self._keep_if_useful(bookmark, self._store.revision)
        self._tried.clear()
        try:
            while True:
                # The store may be compacted between two pages of a range.
                with suppress(errors.CompactedError, _OutdatedListError):
                    if bookmark is not None and bookmark.freed:
                        if job := self._claim_freed(bookmark):
                            return job
                        bookmark = replace(bookmark, freed=())
                    return self._scan(bookmark)
        finally:
            self._claimer.rest()

    def _keep_if_useful(
        self, bookmark: Bookmark | None, latest: int
    ) -> Bookmark | None:
        """Return the bookmark, or drop it if a full read is due or costs less."""
        if bookmark is None:
            return None
        is_fresh = self._clock() - bookmark.created_at < BOOKMARK_S
        is_near = latest - bookmark.revision <= REVISIONS_PER_CLAIM * bookmark.claims
        if is_fresh and is_near and bookmark.claims > FEW_CLAIMS:
            return bookmark
        self._hints.bookmark = None
        return None

    def _claim_freed(self, bookmark: Bookmark) -> Job[V] | None:
        """Try the jobs before the bookmark, which other workers may have taken since."""
        rest = bookmark.freed
        while rest:
            # Neighbours are read together: those that differ in the last two digits.
            count = bisect_left(rest, prefix_end(rest[0][:-2]))
            start, end = rest[0], rest[count - 1] + PAST_A_JOB
            rest = rest[count:]
            claims = self._read_claims(start, end)
            items = self._read_items(start, end)
            free = [key for key in items if key not in claims]
            # The job that we claim stays listed, so that its first retry is immediate.
            self._hints.advance(replace(bookmark, freed=(*free, *rest)))
            if job := self._claim_one_of(free, is_alone=not claims):
                return job
        return None

    def _scan(self, bookmark: Bookmark | None) -> Job[V] | None:
        """Try the unclaimed jobs from the bookmark on, or else from the first."""
        # The reads that follow are at this revision or later.
        revision = self._store.revision
        start = self._items if bookmark is None else bookmark.start
        end = self._items + b"\xff"
        claims = self._read_claims(start, end)
        now = self._clock()
        if bookmark is None and len(claims) > FEW_CLAIMS:
            bookmark = Bookmark(revision, start, len(claims), now, now)
        limit = len(claims) + max(self._candidates, self._hints.spread(now))
        while True:
            page = self._read_items(start, end, limit)
            is_last = len(page) < limit
            start = page[-1] + PAST_A_JOB if page else start
            free = [key for key in page if key not in claims]
            if bookmark is not None:
                self._hints.advance(replace(bookmark, start=free[0] if free else start))
            if job := self._claim_one_of(free, is_alone=not claims):
                return job
            if is_last:
                return None

    def _read_items(self, start: bytes, end: bytes, limit: int = 0) -> list[bytes]:
        rows = self._store.range(start=start, end=end, limit=limit, keys_only=True)
        return [item.key for item in rows]

    def _read_claims(self, start: bytes, end: bytes) -> set[bytes]:
        """Return the items in a range that have claims."""
        rows = self._store.range(
            start=self._claims + start.removeprefix(self._items),
            end=self._claims + end.removeprefix(self._items),
            keys_only=True,
        )
        return {
            self._items + pair.key.removeprefix(self._claims)
            for pair in rows
            if not pair.key.endswith(ATTEMPTS)
        }

    def _claim_one_of(self, free: list[bytes], *, is_alone: bool) -> Job[V] | None:
        """Try the jobs in order, unless other workers have just been doing the same."""
        free = [key for key in free if key not in self._tried]
        lost_races = 0
        while free:
            if lost_races == LOST_RACES_MAX:
                raise _OutdatedListError
            spread = self._hints.spread(self._clock())
            choices = 1 if is_alone and not lost_races else min(spread, len(free))
            # Not ``random``, which a program may seed alike in all of its workers.
            key = free.pop(SystemRandom().randrange(choices))
            self._tried.add(key)
            if job := self._claimer.try_job(JobKeys(key)):
                self._hints.note_claim()
                return job
            if self._claimer.was_beaten:
                self._hints.note_lost_race(self._clock())
                lost_races += 1
        return None

    def _catch_up(self, bookmark: Bookmark) -> Bookmark | None:
        """Return the bookmark at the current revision, or None if it was dropped."""
        last = self._queue.last
        latest = self._store._connection.call(calls.latest_revision((last, b"")))
        # The revision goes back if the store is restored from a backup.
        if latest >= bookmark.revision and self._keep_if_useful(bookmark, latest):
            try:
                events, revision = self._read_events(bookmark.revision, latest)
            except WatchCanceled as canceled:
                raise_unless_compacted(canceled)
            else:
                changes = Changes(self._queue, events)
                bookmark = bookmark.after(changes, revision, self._clock())
                self._hints.advance(bookmark)
                return bookmark
        self._hints.bookmark = None
        return None

    def _read_events(self, after: int, latest: int) -> tuple[list[WatchEvent], int]:
        """Return the events up to at least ``latest``, and the revision they reach."""
        events: list[WatchEvent] = []
        if after == latest:
            return events, latest
        watcher = self._store.watch(prefix=self._queue.prefix, start_revision=after + 1)
        with watcher:
            while watcher.revision < latest:
                watcher.request_progress()
                if batch := watcher.next_batch(PROGRESS_RETRY_S):
                    events += batch.events
            return events, watcher.revision
