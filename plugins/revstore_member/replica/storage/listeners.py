"""Delivers applied entries to listeners, and runs their requests on the loop.

Entries are timestamped when they are committed, which is before any client is told.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from revstore.common import logs, native
from revstore.common.native import Empty, SimpleQueue, get_within
from revstore.interfaces.listener import CommittedBatch, Listener, LogPosition
from revstore.interfaces.ports import Clock
from revstore.types import Entry
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

DRAIN_POLL_S = 0.005


class Listeners:
    """A replica's listeners. Without any, every method returns at once."""

    def __init__(
        self,
        *,
        clock: Clock,
        store: Store,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        purgeable: Callable[[int], int],
    ) -> None:
        """``purgeable`` caps a purge index for the needs of peers."""
        self._clock = clock
        self._store = store
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._purgeable = purgeable
        self.attached: list[Listener] = []
        self.requests: SimpleQueue[Callable[[], None]] = SimpleQueue()
        """Functions that other threads want to run on the loop."""
        self.on_tick: list[Callable[[], None]] = []
        self.on_close: list[Callable[[], None]] = []
        self._entries: list[Entry] = []
        """Consecutive entries that are committed, but not delivered."""
        self._times_us: list[int] = []
        self._delivered = progress.applied
        self._late_index = 0
        """The last entry that this member has not committed itself, as the leader."""
        self._waiting_since: float | None = None

    def are_ready(self) -> bool:
        """Return whether the member may serve. The first call starts the timeouts."""
        now = self._clock.now()
        if self._waiting_since is None:
            self._waiting_since = now
        waited_s = now - self._waiting_since
        return all(
            listener.is_ready() or waited_s >= listener.ready_timeout_s
            for listener in self.attached
        )

    def on_committed(self, entries: Sequence[Entry]) -> None:
        """Record entries that are about to be applied."""
        if not self.attached:
            return
        if self._entries and self._entries[-1].index + 1 != entries[0].index:
            self._entries, self._times_us = [], []  # A snapshot has replaced them.
        own_term = self._view.term if self._view.is_leader else 0
        if entries[0].term != own_term:
            self._late_index = next(
                e.index for e in entries[::-1] if e.term != own_term
            )
        self._entries += entries
        self._times_us += [time.time_ns() // 1000] * len(entries)

    def deliver(self) -> None:
        """Pass on the entries that were applied since the last call."""
        if not self.attached:
            return
        entries, times_us = self._entries, self._times_us
        applied, store = self._progress.applied, self._store
        if (
            applied == self._delivered
            or self._lifecycle.installing
            or self._lifecycle.failure
        ):
            return
        self._delivered = applied
        count = max(applied + 1 - entries[0].index, 0) if entries else 0
        self._entries, self._times_us = entries[count:], times_us[count:]
        if count > len(entries):
            count = 0  # A snapshot has replaced them.
        end = LogPosition(applied, store.applied_term, store.revision)
        late_count = max(count - max(applied - self._late_index, 0), 0)
        batch = CommittedBatch(entries[:count], times_us[:count], end, late_count)
        for listener in self.attached:
            try:
                listener.on_committed(batch)
            except Exception:
                LOG.exception("unhandled exception in a listener")

    def tick(self) -> None:
        """Run the listeners' requests."""
        if self.attached:
            self.deliver()
            for update in self.on_tick:
                update()
            while not self.requests.empty():
                self.requests.get()()

    def purgeable(self, index: int) -> int:
        """Cap a purge index, to retain the entries that listeners still need."""
        needed = (listener.needed_index() for listener in self.attached)
        limits = [first - 1 for first in needed if first is not None]
        return min([self._purgeable(index), *limits])

    def close(self) -> None:
        """Let the listeners finish, and close them. The replica must have stopped."""
        started_at = native.monotonic()
        self.tick()
        listeners, self.attached = self.attached, []
        try:
            for listener in listeners:
                deadline = started_at + listener.drain_timeout_s
                while not listener.drain() and native.monotonic() < deadline:
                    try:
                        get_within(self.requests, DRAIN_POLL_S)()
                    except Empty:
                        pass
        finally:
            for close in (*self.on_close, *(each.close for each in listeners)):
                close()
