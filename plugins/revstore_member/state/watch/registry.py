"""The states of a member's watchers, and all transitions between them.

Invariants:

1. A watcher is in the one collection that its state names, or in none if it is DETACHED.
2. A response with events has the revision of its last event in its header. Clients
   resume after that revision, so a later one would make them skip events.
3. Nothing is buffered for a full stream. Its watchers remember their next revision.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from itertools import islice
from random import Random

from revstore_member.state.watch.encode import FRAGMENT, Piece
from revstore_member.state.watch.lag_queue import CatchUpQueue
from revstore_member.state.watch.watcher import Selections, Watcher, WatcherState


class Registry:
    """Keeps watchers by state, and sends them their events."""

    def __init__(
        self, random: Random, singles_max: int, on_behind: Callable[[], None]
    ) -> None:
        self.live = Selections(random)
        self.behind = CatchUpQueue()
        self.count = 0
        self.blocked_count = 0
        self.future: dict[int, dict[Watcher, None]] = {}
        """The watchers that wait for their first revision, by that revision."""
        self._future_starts: list[int] = []
        self._singles_max = singles_max
        self._on_behind = on_behind

    @property
    def has_lagging(self) -> bool:
        """True if a watcher is BEHIND or BLOCKED."""
        return self.blocked_count > 0 or bool(self.behind)

    def add(self, watcher: Watcher, head: int) -> None:
        """Add a watcher to a store at revision ``head``."""
        self.count += 1
        watcher.stream.watchers[watcher.watch_id] = watcher
        watcher.stream.unsynced += 1
        if watcher.next_revision > head + 1:
            self._wait_for_start(watcher)
        else:
            self._resume(watcher, head)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher that is not DETACHED."""
        self._detach(watcher)
        watcher.stream.unsynced -= 1
        del watcher.stream.watchers[watcher.watch_id]
        self.count -= 1

    def move(self, watcher: Watcher, next_revision: int, head: int) -> None:
        """Let a watcher continue at a revision: live if that is after ``head``."""
        self._detach(watcher)
        watcher.next_revision = max(watcher.next_revision, next_revision)
        self._resume(watcher, head)

    def block(self, watcher: Watcher, next_revision: int) -> None:
        """Let a watcher wait for its stream, and then continue at a revision."""
        self._detach(watcher)
        watcher.next_revision = max(watcher.next_revision, next_revision)
        watcher.stream.blocked[watcher] = None
        watcher.state = WatcherState.BLOCKED
        self.blocked_count += 1

    def start_future_watchers(self, head: int, count_max: int) -> bool:
        """Start watchers whose first revision is at most the one after ``head``.

        Return True if ``count_max`` has been reached, so that more may be due.
        """
        while self._future_starts and self._future_starts[0] <= head + 1:
            group = self.future.get(self._future_starts[0])
            if group is None:
                heapq.heappop(self._future_starts)
                continue
            for watcher in list(islice(group, count_max)):
                self.move(watcher, watcher.next_revision, head)
                count_max -= 1
            if not count_max:
                return True
        return False

    def mark_current(self, watcher: Watcher) -> None:
        """Note that a watcher keeps up, so that it gets one response per revision."""
        watcher.singles_left = self._singles_max

    def push(self, watcher: Watcher, pieces: Sequence[Piece]) -> bool:
        """Send pieces. Return False if the watcher blocks or is canceled."""
        prefix = watcher.prefix
        state = watcher.state
        for first, last, body, fragments in pieces:
            # A closed stream with many watchers loses them only in steps.
            if watcher.stream.closed or not watcher.writable():
                self.block(watcher, first)
                return False
            watcher.idle = False
            watcher.singles_left -= 1
            if not fragments:
                watcher.send(last, prefix + body)
            else:
                # A watcher resumes at a revision, so it cannot block between fragments.
                for fragment in fragments[:-1]:
                    watcher.send(last, prefix + FRAGMENT + fragment)
                watcher.send(last, prefix + fragments[-1])
            if watcher.state is not state:
                return False  # Sending has canceled it.
        return True

    def _resume(self, watcher: Watcher, head: int) -> None:
        """Make a detached watcher live if it is past ``head``, or else behind."""
        if watcher.next_revision > head:
            self.live.add(watcher)
            watcher.state = WatcherState.LIVE
            watcher.stream.unsynced -= 1
        else:
            self.behind.add(watcher)
            watcher.state = WatcherState.BEHIND
            self._on_behind()

    def _wait_for_start(self, watcher: Watcher) -> None:
        start = watcher.next_revision
        if start not in self.future:
            self.future[start] = {}
            heapq.heappush(self._future_starts, start)
        self.future[start][watcher] = None
        watcher.state = WatcherState.FUTURE
        # Its first revision may arrive in the middle of a batch.
        self.mark_current(watcher)

    def _detach(self, watcher: Watcher) -> None:
        """Take a watcher out of its current state."""
        state = watcher.state
        if state is WatcherState.BEHIND:
            self.behind.remove(watcher)
        elif state is WatcherState.LIVE:
            self.live.remove(watcher)
            watcher.stream.unsynced += 1
            self.mark_current(watcher)
        elif state is WatcherState.BLOCKED:
            del watcher.stream.blocked[watcher]
            self.blocked_count -= 1
        elif state is WatcherState.FUTURE:
            group = self.future[watcher.next_revision]
            del group[watcher]
            if not group:
                del self.future[watcher.next_revision]
                # Rebuild the heap once stale entries dominate it.
                if len(self._future_starts) > 2 * len(self.future) + 64:
                    self._future_starts = sorted(self.future)
        watcher.state = WatcherState.DETACHED
