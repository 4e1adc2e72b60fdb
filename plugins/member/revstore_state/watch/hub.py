"""The watch hub, which delivers events to all of a member's watchers.

Invariants:

1. Until it is canceled, a watcher receives every matching event exactly once, in order
   and in whole revisions.
2. A watcher that keeps up gets one response per revision, as from etcd. Some programs
   read only the first event of a response.
3. ``notify`` serves only live watchers. ``step`` does a bounded amount of work for
   lagging watchers (``sweep``) and for batches too large for ``notify``.
4. Progress is reported for a revision only after all events up to it have been sent.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Sequence
from random import Random

from revstore.common.steps import Steps, advance, finish
from revstore.interfaces.ports import Clock
from revstore.types import Event
from revstore_state.mvcc.store import Store
from revstore_state.observers import Observers
from revstore_state.watch.encode import NO_WATCH_ID, Batch, Piece
from revstore_state.watch.options import WatchOptions
from revstore_state.watch.registry import Registry
from revstore_state.watch.stream import WatchStream
from revstore_state.watch.sweep import Offload, Sweep
from revstore_state.watch.watcher import (
    Selection,
    Spec,
    Watcher,
    WatcherState,
    WatchSink,
)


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
        self._head = store.revision
        """Live watchers have received every event up to this revision."""
        self.watchers = Registry(self._random, options.singles_max, self._wake)
        self.sweep = Sweep(store, clock, options, self.watchers, self._wake)
        self._delivery: Steps[None] | None = None
        """Delivers a large batch, followed by ``_queued``."""
        self._queued: list[Event] = []
        self._received = 0
        """The newest revision that ``notify`` has accepted."""
        self._progress: dict[WatchStream, None] = {}
        self._notify_due: list[tuple[float, int, WatchStream]] = []
        self._notify_streams: set[WatchStream] = set()
        self._notify_sequence = 0
        self.work_added: Observers[[]] = Observers()
        """There is new work for ``step``."""

    @property
    def delivering(self) -> bool:
        """True while events wait for the steps of a large batch."""
        return self._delivery is not None

    @property
    def watcher_count(self) -> int:
        return self.watchers.count

    @property
    def slow_watcher_count(self) -> int:
        return len(self.watchers.behind)

    def open_stream(self, sink: WatchSink) -> WatchStream:
        """Open a stream. The caller must close it."""
        options = self._options
        jitter = 1 + options.notify_jitter * self._random.random()
        return WatchStream(self, sink, options.notify_interval_s * jitter)

    # ----- live events

    def notify(self, events: Sequence[Event]) -> None:
        """Deliver whole revisions, in order, once they are readable in the store.

        Duplicates are ignored. After a gap, live watchers catch up from history.
        """
        if self.watchers.count == 0 or not events:
            return
        last = self._received if self.delivering else self._head
        if events[0].revision <= last:
            events = events[bisect_left(events, last + 1, key=lambda e: e.revision) :]
            if not events:
                return
        if events[0].revision > last + 1:
            self.resync()
            return
        self._received = events[-1].revision
        if self._delivery is not None:
            self._enqueue(events, self._delivery)
        elif self.watchers.live and len(events) > self._options.step_events:
            self._delivery = self._deliver_in_steps(events)
            self._wake()
        else:
            self._deliver_at_once(events)

    def _enqueue(self, events: Sequence[Event], delivery: Steps[None]) -> None:
        """Keep events behind those that still wait, to preserve their order."""
        self._queued += events
        # Writes can outpace the steps. Holding up the loop then bounds the memory.
        if len(self._queued) > self._options.queued_events_max:
            finish(delivery)

    def _deliver_at_once(self, events: Sequence[Event]) -> None:
        self._head = self._received
        live = self.watchers.live
        if live and (hits := live.match(events)):
            self._deliver(hits, Batch(events, self.store))
        self._on_delivered()

    def _deliver_in_steps(self, events: Sequence[Event]) -> Steps[None]:
        """Deliver a large batch. Watchers that go live midway start after it."""
        batch = Batch(events, self.store)
        size = self._options.step_events
        hits: dict[Selection, list[int]] = {}
        for first in range(0, len(events), size):
            part = self.watchers.live.match(events[first : first + size], first)
            for selection, positions in part.items():
                hits.setdefault(selection, []).extend(positions)
            yield
        for selection, positions in hits.items():
            yield from batch.pre_encode(positions, selection.spec, size)
        # Don't yield from here on: all live watchers share ``_head``.
        self._head = events[-1].revision
        self._deliver(hits, batch)
        queued = self._queued
        self._queued = []
        self._delivery = None
        self._on_delivered()
        self.notify(queued)

    def _on_delivered(self) -> None:
        self.watchers.start_future_watchers(self._head)
        if self._progress:
            self._report_progress()

    def _deliver(self, hits: dict[Selection, list[int]], batch: Batch) -> None:
        room = self._options.live_responses_max
        for selection, positions in hits.items():
            pieces = self._pieces(batch, positions, selection.spec)
            watchers = list(selection.watchers)
            further_responses = (len(pieces) - 1) * len(watchers)
            if further_responses > room:
                # Sending them all would hold up the loop. The sweep does it in steps.
                for watcher in watchers:
                    self.watchers.move(watcher, pieces[0].first, self._head)
                continue
            room -= further_responses
            for watcher in watchers:
                # Sending to another watcher may have canceled this one.
                if watcher.selection is not selection:
                    continue
                unsent = pieces
                # It was created, or has caught up, while this batch was waiting.
                if watcher.next_revision > pieces[0].first:
                    unsent = [p for p in pieces if p.first >= watcher.next_revision]
                self.watchers.push(watcher, unsent)

    def _pieces(self, batch: Batch, positions: list[int], spec: Spec) -> list[Piece]:
        """Return one piece per revision (invariant 2)."""
        fragment_bytes = self._options.fragment_bytes
        return batch.pieces(
            positions, spec, merged_bytes_max=0, fragment_bytes=fragment_bytes
        )

    # ----- watchers and streams

    def start(self, watcher: Watcher, start_revision: int) -> None:
        """Add a watcher. A start revision of 0 means new events only."""
        head = self.store.revision
        # Without watchers, ``notify`` has not followed the store.
        if self.watchers.count == 0:
            self._head = head
            self._delivery = None
            self._queued = []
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

    def unblock(self, stream: WatchStream) -> None:
        """Resume a stream's watchers now that it is writable again."""
        for watcher in list(stream.blocked):
            self.watchers.move(watcher, watcher.next_revision, self.store.revision)
        if stream in self._progress:
            self._wake()

    def forget(self, stream: WatchStream) -> None:
        """Remove a closed stream."""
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
        self._delivery = None
        self._queued = []
        for watcher in self.watchers.live.watchers():
            self.watchers.move(watcher, self._head + 1, self.store.revision)
        self._head = self.store.revision
        self.watchers.start_future_watchers(self._head)
        if self._progress:
            self._wake()

    def step(self, offload: Offload | None = None) -> bool:
        """Do a bounded amount of work. Return True if there is more.

        With ``offload``, the flushed history is read on another thread.
        """
        if self._delivery is not None:
            advance(self._delivery)
        can_sweep = self.sweep.step(offload)
        if self._progress:
            self._report_progress()
        return can_sweep or self._delivery is not None

    def _wake(self) -> None:
        self.work_added.notify()

    # ----- progress

    def request_progress(self, stream: WatchStream) -> None:
        """Handle a client's progress request as soon as possible."""
        if stream.watchers:
            self._progress[stream] = None
            self._report_progress()

    def _report_progress(self) -> None:
        """Send progress to waiting streams that are writable and caught up."""
        # A client resumes after the reported revision, and would miss waiting events.
        if self._head != self.store.revision and self.watchers.count:
            return
        for stream in list(self._progress):
            if not stream.watchers:
                # A client whose watch was rejected or canceled would resume from it.
                self._progress.pop(stream, None)
            elif stream.unsynced == 0 and stream.writable():
                del self._progress[stream]
                stream.send_progress(NO_WATCH_ID, self.store.revision)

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
                self._notify(stream)
                self._schedule_notify(stream)

    def _notify(self, stream: WatchStream) -> None:
        head = self._head
        is_current = head == self.store.revision
        for watcher in list(stream.watchers.values()):
            if not watcher.spec.notify:
                continue
            synced = watcher.state is WatcherState.LIVE and is_current
            if watcher.idle and synced and stream.writable():
                stream.send_progress(watcher.watch_id, head)
            watcher.idle = True

    def _schedule_notify(self, stream: WatchStream) -> None:
        self._notify_sequence += 1
        deadline = self._clock.now() + stream.notify_period
        heapq.heappush(self._notify_due, (deadline, self._notify_sequence, stream))
