"""The watch hub, which delivers events to all of a member's watchers.

Invariants:

1. Until it is canceled, a watcher receives every matching event exactly once, in order
   and in whole revisions.
2. A watcher that keeps up gets one response per revision, as from etcd. Some programs
   read only the first event of a response.
3. No call holds up the loop, however many watchers there are. ``step`` continues the
   work for live watchers (``delivery``), lagging ones (``sweep``) and streams
   (``visits``).
4. Progress is reported for a revision only after all events up to it have been sent.
5. No event is sent while a ``review`` is pending.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from itertools import islice
from random import Random

from revstore.common.steps import Steps
from revstore.interfaces.ports import Clock
from revstore.types import Event
from revstore_member.state.mvcc.store import Store
from revstore_member.state.observers import Observers
from revstore_member.state.watch.delivery import Delivery
from revstore_member.state.watch.encode import NO_WATCH_ID, id_field
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.registry import Registry
from revstore_member.state.watch.sweep import Offload, Sweep
from revstore_member.state.watch.visits import Visits, visit_each
from revstore_member.state.watch.watcher import StreamState, Watcher, WatcherState


class WatchHub:
    """All watchers on one store. Not thread-safe."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        options: WatchOptions | None = None,
        *,
        random: Random | None = None,
    ) -> None:
        self.store = store
        self._clock = clock
        self._options = options = options or WatchOptions()
        self._random = random or Random(0)
        self.watchers = Registry(self._random, options.singles_max, self._wake)
        self.sweep = Sweep(store, clock, options, self.watchers, self._wake)
        self._delivery = Delivery(
            store, options, self.watchers, self._wake, self._on_delivered
        )
        self._visits = Visits(options.at_once_watchers_max, self._wake)
        self._reviews = Visits(options.at_once_watchers_max, self._wake)
        self._progress: dict[StreamState, None] = {}
        self._notify_due: list[tuple[float, int, StreamState]] = []
        self._notify_streams: set[StreamState] = set()
        self._notify_sequence = 0
        self.work_added: Observers[[]] = Observers()
        """There is new work for ``step``."""
        self.followers: list[Callable[[Sequence[Event]], None]] = []
        """Each gets all events that ``notify`` gets."""

    @property
    def delivering(self) -> bool:
        """True while events wait for the steps of a large batch."""
        return self._delivery.is_busy

    @property
    def watcher_count(self) -> int:
        return self.watchers.count

    @property
    def slow_watcher_count(self) -> int:
        return len(self.watchers.behind)

    def draw_notify_period(self) -> float:
        """Return a new stream's seconds between progress notifications, with jitter."""
        options = self._options
        jitter = 1 + options.notify_jitter * self._random.random()
        return options.notify_interval_s * jitter

    # ----- live events

    def notify(self, events: Sequence[Event]) -> None:
        """Deliver whole revisions, in order, once they are readable in the store.

        Duplicates are ignored. After a gap, live watchers catch up from history.
        """
        for follow in self.followers:
            follow(events)
        if self.watchers.count == 0 or not events:
            return
        if not self._delivery.add(events, may_send=not self._reviews.pending):
            self.resync()

    def _on_delivered(self) -> None:
        if self.watchers.future:
            self._start_future_watchers()
        if self._progress:
            self._report_progress()

    def _start_future_watchers(self) -> bool:
        """Start some watchers whose first revision is next; return True if more are."""
        # The batch that is being delivered would miss them.
        if self._delivery.is_busy:
            return False
        head = self._delivery.head
        has_more = self.watchers.start_future_watchers(
            head, self._options.step_watchers
        )
        if has_more:
            self._wake()
        return has_more

    # ----- watchers and streams

    def start(self, watcher: Watcher, start_revision: int) -> None:
        """Add a watcher. A start revision of 0 means new events only."""
        head = self.store.revision
        # Without watchers, ``notify`` has not followed the store.
        if self.watchers.count == 0:
            self._delivery.reset()
        watcher.next_revision = start_revision or head + 1
        self.watchers.add(watcher, head)
        stream = watcher.stream
        if watcher.spec.notify and stream not in self._notify_streams:
            self._notify_streams.add(stream)
            self._schedule_notify(stream)

    def drop(self, watcher: Watcher) -> None:
        if watcher.state is WatcherState.DETACHED:
            return
        is_lagging = watcher.state is not WatcherState.LIVE
        self.watchers.remove(watcher)
        if is_lagging:
            self._wake()  # It may have held up progress, or the end of the sweep.

    def unblock(self, stream: StreamState) -> None:
        """Resume a stream's watchers now that it is writable again."""
        self._visits.start(
            ("unblock", stream), len(stream.blocked), self._unblock(stream)
        )
        if stream in self._progress:
            self._wake()

    def _unblock(self, stream: StreamState) -> Steps[None]:
        while True:
            for watcher in list(islice(stream.blocked, self._options.step_responses)):
                self.watchers.move(watcher, watcher.next_revision, self.store.revision)
            if not stream.blocked:
                return
            yield
            # The sweep has filled the stream again, and would only block the others.
            if stream.closed or not stream.writable():
                return

    def review(self, stream: StreamState, check: Callable[[Watcher], None]) -> None:
        """Let ``check`` see, and maybe cancel, a stream's watchers before any event."""
        steps = visit_each(stream.watchers, check, self._options.step_watchers)
        self._reviews.start(stream, len(stream.watchers), steps)

    def forget(self, stream: StreamState) -> None:
        """Remove a closed stream and its watchers."""
        steps = visit_each(stream.watchers, self.drop, self._options.step_watchers)
        self._visits.start(("close", stream), len(stream.watchers), steps)
        self._progress.pop(stream, None)
        self._notify_streams.discard(stream)
        due = self._notify_due
        open_streams = self._notify_streams
        # Rebuild the heap once closed streams dominate it.
        if len(due) > 2 * len(open_streams) + 64:
            # Modify it in place, because ``tick`` may be popping from it.
            due[:] = [entry for entry in due if entry[2] in open_streams]
            heapq.heapify(due)

    def resync(self) -> None:
        """Catch live watchers up from history after a snapshot or other gap."""
        self.sweep.abandon()
        self._delivery.skip_to_history()
        if self._progress:
            self._wake()

    def step(self, offload: Offload | None = None) -> bool:
        """Do a bounded amount of work. Return True if there is more.

        With ``offload``, the flushed history is read on another thread.
        """
        self._reviews.step()
        if self._reviews.pending:
            return True
        self._visits.step()
        self._delivery.step()
        can_start = self._start_future_watchers()
        can_sweep = self.sweep.step(offload)
        if self._progress:
            self._report_progress()
        return can_sweep or can_start or self.delivering or bool(self._visits.pending)

    def _wake(self) -> None:
        self.work_added.notify()

    # ----- progress

    def request_progress(self, stream: StreamState) -> None:
        """Handle a client's progress request as soon as possible."""
        if stream.watchers:
            self._progress[stream] = None
            self._report_progress()

    def _report_progress(self) -> None:
        """Send progress to waiting streams that are writable and caught up."""
        # A client resumes after the reported revision, and would miss waiting events.
        if self._delivery.head != self.store.revision and self.watchers.count:
            return
        for stream in list(self._progress):
            if not stream.watchers:
                # A client whose watch was rejected or canceled would resume from it.
                self._progress.pop(stream, None)
            elif stream.unsynced == 0 and stream.writable():
                del self._progress[stream]
                stream.send_if_open(self.store.revision, id_field(NO_WATCH_ID))

    def next_deadline(self) -> float | None:
        """Return when to call ``tick`` next, or None if nothing is scheduled."""
        return self._notify_due[0][0] if self._notify_due else None

    def tick(self) -> None:
        """Send any progress notifications that are due."""
        now = self._clock.now()
        due = self._notify_due
        while due and due[0][0] <= now:
            _, _, stream = heapq.heappop(due)
            if stream in self._notify_streams:
                steps = self._notify_all(stream)
                self._visits.start(("notify", stream), len(stream.watchers), steps)

    def _notify_all(self, stream: StreamState) -> Steps[None]:
        size = self._options.step_watchers
        yield from visit_each(stream.watchers, self._notify, size)
        self._schedule_notify(stream)

    def _notify(self, watcher: Watcher) -> None:
        if not watcher.spec.notify:
            return
        head = self._delivery.head
        synced = watcher.state is WatcherState.LIVE and head == self.store.revision
        if watcher.idle and synced and watcher.writable():
            watcher.stream.send_if_open(head, watcher.prefix)
        watcher.idle = True

    def _schedule_notify(self, stream: StreamState) -> None:
        self._notify_sequence += 1
        deadline = self._clock.now() + stream.notify_period
        heapq.heappush(self._notify_due, (deadline, self._notify_sequence, stream))
