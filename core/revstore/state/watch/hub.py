"""The watch hub, which delivers events to all of a member's watchers.

Invariants:

1. Until it is canceled, a watcher receives every matching event exactly once, in order
   and in whole revisions.
2. Nothing is buffered for a blocked stream. Its watchers remember their next revision
   and catch up from history later.
3. ``notify`` serves only live watchers. ``step`` does a bounded amount of work for
   lagging watchers and for batches too large for ``notify``.
4. Progress is reported for a revision only after all events up to it have been sent.
5. A delivery of many responses starts a short pause. The events that arrive during it
   share one response per watcher, which costs both sides far less than one each.
6. With ``offload``, another thread reads the flushed history. Only lagging watchers wait
   for it.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import msgspec

from revstore.common.steps import Job, Steps, advance, finish
from revstore.interfaces.ports import Clock
from revstore.state.mvcc.changes_reader import Offloading
from revstore.state.mvcc.store import Store
from revstore.state.watch.encode import FRAGMENT, NO_WATCH_ID, Batch, Piece
from revstore.state.watch.lag_queue import CatchUpQueue, Chunk, Demand
from revstore.state.watch.stream import WatchStream
from revstore.state.watch.watcher import (
    Selection,
    Selections,
    Spec,
    Watcher,
    WatcherState,
    WatchSink,
)
from revstore.types import Event


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Hub limits and intervals. The defaults match etcd's where applicable."""

    notify_interval_s: float = 600.0
    """Time between progress notifications for an idle watcher that requested them."""
    notify_jitter: float = 0.1
    """Each stream extends the interval by a random fraction, up to this much."""
    piece_bytes: int = 1 << 20
    """Once a response reaches this size, it ends at the next revision boundary."""
    fragment_bytes: int = 1_572_864 + 524_288
    """Size at which a response is split, if the watcher allows fragments."""
    chunk_revisions: int = 1000
    """Revisions of history read at a time."""
    chunk_bytes: int = 512 << 10
    chunk_watchers: int = 512
    """Watchers served per step."""
    step_events: int = 2048
    """Events matched or encoded per step."""
    queued_events_max: int = 200_000
    """Maximum number of events queued behind a large batch or a pause."""
    pause_responses: int = 200
    """A delivery of this many responses starts a pause."""
    pause_per_response_s: float = 20e-6
    """About twice the CPU time of a response, in the server and the client."""
    pause_max_s: float = 0.02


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
        self._options = options or WatchOptions()
        self._random = random or Random(0)
        self._head = store.revision
        """Live watchers have received every event up to this revision."""
        self._live = Selections(self._random)
        self._behind = CatchUpQueue()
        self._future: dict[int, dict[Watcher, None]] = {}
        self._future_starts: list[int] = []
        self._chunk: Chunk | None = None
        self._catching_up: Steps[None] | None = None
        self._is_reading = False
        """True while another thread runs a job of ``_catching_up``."""
        self._delivery: Steps[None] | None = None
        """Delivers a large batch, followed by ``_queued``."""
        self._queued: list[Event] = []
        self._is_paused = False
        self._received = 0
        """The newest revision that ``notify`` has accepted."""
        self._progress: dict[WatchStream, None] = {}
        self._notify_due: list[tuple[float, int, WatchStream]] = []
        self._notify_streams: set[WatchStream] = set()
        self._notify_sequence = 0
        self.watcher_count = 0
        self.on_work: Callable[[], None] | None = None
        """Called when there is new work for ``step``."""
        self.on_pause: Callable[[float], None] | None = None
        """Must call ``end_pause`` within this many seconds. If None, there is no pause."""
        self.offload: Callable[[Job[Any], Callable[[], None]], None] | None = None
        """Runs a job on another thread, then calls back. If None, ``step`` reads."""

    @property
    def delivering(self) -> bool:
        """True while events wait, for the steps of a large batch or during a pause."""
        return self._delivery is not None or bool(self._queued)

    @property
    def slow_watcher_count(self) -> int:
        return len(self._behind)

    def open_stream(self, sink: WatchSink) -> WatchStream:
        """Open a stream. The caller must close it."""
        options = self._options
        jitter = 1 + options.notify_jitter * self._random.random()
        return WatchStream(self, sink, options.notify_interval_s * jitter)

    def notify(self, events: Sequence[Event]) -> None:
        """Deliver whole revisions, in order, once they are readable in the store.

        Duplicates are ignored. After a gap, live watchers catch up from history.
        """
        if self.watcher_count == 0 or not events:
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
        if self._delivery is not None or self._is_paused:
            self._enqueue(events)
        elif self._live and len(events) > self._options.step_events:
            self._delivery = self._deliver_in_steps(events)
            self._wake()
        else:
            self._deliver_at_once(events)

    def _enqueue(self, events: Sequence[Event]) -> None:
        """Keep events behind those that still wait, to preserve their order."""
        self._queued += events
        # Writes can outpace the steps. Holding up the loop then bounds the memory.
        if len(self._queued) > self._options.queued_events_max:
            if self._delivery is not None:
                finish(self._delivery)
            self.end_pause()

    def _deliver_at_once(self, events: Sequence[Event]) -> None:
        self._head = self._received
        hits = self._live.match(events) if self._live else None
        if hits:
            self._maybe_pause(sum([len(selection.watchers) for selection in hits]))
            batch = Batch(events, self.store)
            for selection, positions in hits.items():
                self._deliver(selection, positions, batch)
        self._on_delivered()

    def _maybe_pause(self, responses: int) -> None:
        options = self._options
        if responses >= options.pause_responses and self.on_pause is not None:
            self._is_paused = True
            pause_s = responses * options.pause_per_response_s
            self.on_pause(min(pause_s, options.pause_max_s))

    def end_pause(self) -> None:
        """Deliver the events that arrived during a pause. This may start another."""
        if self._is_paused:
            queued = self._queued
            self._queued = []
            self._is_paused = False
            self.notify(queued)
            self.tick()

    def _deliver_in_steps(self, events: Sequence[Event]) -> Steps[None]:
        """Deliver a large batch. Watchers that go live midway start after it."""
        batch = Batch(events, self.store)
        size = self._options.step_events
        hits: dict[Selection, list[int]] = {}
        for first in range(0, len(events), size):
            part = self._live.match(events[first : first + size], first)
            for selection, positions in part.items():
                hits.setdefault(selection, []).extend(positions)
            yield
        for selection, positions in hits.items():
            yield from self._pre_encode(batch, positions, selection.spec)
        # Don't yield from here on: all live watchers share ``_head``.
        self._head = events[-1].revision
        for selection, positions in hits.items():
            self._deliver(selection, positions, batch)
        queued = self._queued
        self._queued = []
        self._delivery = None
        self._on_delivered()
        self.notify(queued)

    def _pre_encode(
        self, batch: Batch, positions: Sequence[int], spec: Spec
    ) -> Steps[None]:
        """Warm the batch's encoding cache in steps, if there are many events."""
        size = self._options.step_events
        for end in range(size, len(positions), size):
            batch.encode(positions[end - size : end], previous=spec.previous)
            yield

    def _on_delivered(self) -> None:
        if self._future_starts:
            self._start_future_watchers()
        if self._progress:
            self._report_progress()

    def _deliver(
        self, selection: Selection, positions: list[int], batch: Batch
    ) -> None:
        spec = selection.spec
        pieces = self._pieces(batch, positions, spec)
        head = self.store.revision
        is_one_message = len(pieces) == 1 and not pieces[0].fragments
        if not is_one_message or selection.floor > batch.revisions[0]:
            self._deliver_to_each(selection, positions, batch, pieces)
            return
        # Every watcher gets the same single message.
        watchers = list(selection.watchers)
        revision, body, _ = pieces[0]
        for watcher in watchers:
            # Sending to another watcher may have canceled this one.
            if watcher.selection is not selection:
                continue
            if watcher.writable():
                watcher.send(head, watcher.prefix + body)
            else:
                self._block(watcher, revision)
        if spec.notify:
            for watcher in watchers:
                watcher.idle = False

    def _deliver_to_each(
        self,
        selection: Selection,
        positions: list[int],
        batch: Batch,
        pieces: list[Piece],
    ) -> None:
        """Serve watchers that need several messages, or only the batch's later events."""
        head = self.store.revision
        for watcher in list(selection.watchers):
            if watcher.selection is not selection:
                continue
            unsent = pieces
            # It was created, or has caught up, while this batch was waiting.
            if watcher.next_revision > batch.revisions[0]:
                remaining = batch.since(positions, watcher.next_revision)
                unsent = self._pieces(batch, remaining, selection.spec)
            self._push(watcher, unsent, head)

    def _pieces(
        self, batch: Batch, positions: Sequence[int], spec: Spec
    ) -> list[Piece]:
        options = self._options
        return batch.pieces(
            positions,
            previous=spec.previous,
            fragment=spec.fragment,
            piece_bytes=options.piece_bytes,
            fragment_bytes=options.fragment_bytes,
        )

    def _push(self, watcher: Watcher, pieces: Sequence[Piece], head: int) -> bool:
        """Send pieces. Return False if the watcher blocks or is canceled."""
        for piece in pieces:
            if not watcher.writable():
                self._block(watcher, piece.first)
                return False
            watcher.idle = False
            if not piece.fragments:
                watcher.send(head, watcher.prefix + piece.body)
            else:
                # A watcher resumes at a revision, so it cannot block between fragments.
                for fragment in piece.fragments[:-1]:
                    watcher.send(head, watcher.prefix + FRAGMENT + fragment)
                watcher.send(head, watcher.prefix + piece.fragments[-1])
            if watcher.state is WatcherState.DETACHED:
                return False
        return True

    def start(self, watcher: Watcher, start_revision: int) -> None:
        """Add a watcher. A start revision of 0 means new events only."""
        # Without watchers, ``notify`` has not followed the store.
        if self.watcher_count == 0:
            self._head = self.store.revision
            self._delivery = None
            self._queued = []
        self.watcher_count += 1
        stream = watcher.stream
        stream.watchers[watcher.watch_id] = watcher
        stream.unsynced += 1
        watcher.next_revision = start_revision or self.store.revision + 1
        if watcher.next_revision > self.store.revision + 1:
            self._wait_for_start(watcher)
        else:
            self._resume(watcher, self.store.revision)
        if watcher.spec.notify and stream not in self._notify_streams:
            self._notify_streams.add(stream)
            self._schedule_notify(stream)

    def drop(self, watcher: Watcher) -> None:
        if watcher.state is WatcherState.DETACHED:
            return
        stream = watcher.stream
        self._detach(watcher)
        stream.unsynced -= 1
        del stream.watchers[watcher.watch_id]
        self.watcher_count -= 1
        if stream.progress_requested and stream.unsynced == 0:
            self._wake()

    def _detach(self, watcher: Watcher) -> None:
        """Take a watcher out of its current state, leaving it detached."""
        state = watcher.state
        if state is WatcherState.LIVE:
            self._live.remove(watcher)
            watcher.stream.unsynced += 1
        elif state is WatcherState.BEHIND:
            self._behind.remove(watcher)
        elif state is WatcherState.BLOCKED:
            del watcher.stream.blocked[watcher]
        elif state is WatcherState.FUTURE:
            group = self._future[watcher.next_revision]
            del group[watcher]
            if not group:
                del self._future[watcher.next_revision]
                # Rebuild the heap once stale entries dominate it.
                if len(self._future_starts) > 2 * len(self._future) + 64:
                    self._future_starts = sorted(self._future)
        watcher.state = WatcherState.DETACHED

    def _resume(self, watcher: Watcher, revision: int) -> None:
        """Mark a watcher as live if it is past ``revision``, or else start catch-up."""
        if watcher.next_revision > revision:
            self._live.add(watcher)
            watcher.state = WatcherState.LIVE
            watcher.stream.unsynced -= 1
        else:
            self._start_catch_up(watcher)

    def _start_catch_up(self, watcher: Watcher) -> None:
        self._behind.add(watcher)
        watcher.state = WatcherState.BEHIND
        self._wake()

    def _wait_for_start(self, watcher: Watcher) -> None:
        start = watcher.next_revision
        if start not in self._future:
            self._future[start] = {}
            heapq.heappush(self._future_starts, start)
        self._future[start][watcher] = None
        watcher.state = WatcherState.FUTURE

    def _block(self, watcher: Watcher, revision: int) -> None:
        """Pause a watcher, remembering only the revision to resume from."""
        self._detach(watcher)
        watcher.next_revision = max(watcher.next_revision, revision)
        watcher.stream.blocked[watcher] = None
        watcher.state = WatcherState.BLOCKED

    def unblock(self, stream: WatchStream) -> None:
        """Resume a stream's watchers now that it is writable again."""
        for watcher in list(stream.blocked):
            self._detach(watcher)
            self._start_catch_up(watcher)
        if stream.progress_requested:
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

    def _start_future_watchers(self) -> None:
        starts = self._future_starts
        while starts and starts[0] <= self._head + 1:
            for watcher in self._future.pop(heapq.heappop(starts), ()):
                self._resume(watcher, self._head)

    def resync(self) -> None:
        """Catch live watchers up from history after a snapshot or other gap."""
        self.abandon_read()
        self._delivery = None
        self._queued = []
        self._is_paused = False
        for watcher in self._live.watchers():
            self._detach(watcher)
            watcher.next_revision = max(watcher.next_revision, self._head + 1)
            self._resume(watcher, self.store.revision)
        self._head = self.store.revision
        self._start_future_watchers()
        if self._progress:
            self._wake()

    def step(self) -> bool:
        """Do a bounded amount of work. Return True if there is more."""
        if self._delivery is not None:
            advance(self._delivery)
        if not self._is_reading:
            self._step_catch_up()
        if self._progress:
            self._report_progress()
        can_catch_up = bool(self._behind) and not self._is_reading
        return can_catch_up or self._delivery is not None

    def _step_catch_up(self) -> None:
        if self._behind:
            steps = self._catching_up or self._catch_up()
            outcome = next(steps, False)
            self._catching_up = None if outcome is False else steps
            if isinstance(outcome, Job) and self.offload is not None:
                self._is_reading = True
                self.offload(outcome, self._on_read)
        if not self._behind:
            self.abandon_read()

    def _on_read(self) -> None:
        self._is_reading = False
        self._wake()

    def abandon_read(self) -> None:
        """Drop the history being read, with its pin and read view; ``step`` restarts."""
        self._chunk = self._catching_up = None

    def _catch_up(self) -> Steps[None]:
        """Serve the next watchers in line; only a large chunk takes several steps."""
        store = self.store
        options = self._options
        first = self._behind.first()
        if first < store.compact_revision:
            # Their next events are gone, and skipping them would break invariant 1.
            for watcher in self._behind.pick(first, first, options.chunk_watchers):
                self.drop(watcher)
                watcher.stream.send_compacted(watcher)
            return
        if first > store.history_revision:
            return  # A large deletion has yet to write these events.
        last = first + options.chunk_revisions - 1
        watchers = self._behind.pick(first, last, options.chunk_watchers)
        chunk = yield from self._read(first, Demand.of(watchers))
        yield from self._send_chunk(chunk, watchers)

    def _send_chunk(self, chunk: Chunk, watchers: list[Watcher]) -> Steps[None]:
        """Send each watcher its part of a chunk. Watchers that are alike share pieces."""
        store = self.store
        shared: dict[tuple[Spec, int], list[Piece]] = {}
        for watcher in watchers:
            if watcher.next_revision >= chunk.next_revision:
                continue
            cache_key = (watcher.spec, watcher.next_revision)
            pieces = shared.get(cache_key)
            if pieces is None:
                batch = chunk.batch
                positions = chunk.positions(*cache_key)
                yield from self._pre_encode(batch, positions, watcher.spec)
                pieces = shared[cache_key] = self._pieces(
                    batch, positions, watcher.spec
                )
            # It may have been canceled during a yield or another watcher's send.
            if watcher.state is not WatcherState.BEHIND:
                continue
            if self._push(watcher, pieces, store.revision):
                self._detach(watcher)
                watcher.next_revision = chunk.next_revision
                self._resume(watcher, store.revision)

    def _read(self, first: int, demand: Demand) -> Steps[Chunk]:
        """Return a chunk that contains ``first``, reusing the last one if possible."""
        chunk = self._chunk
        floor = self.store.compact_revision
        if (
            chunk is None
            or not chunk.first <= first < chunk.next_revision
            or chunk.demand != demand
            or chunk.batch.floor != floor
        ):
            options = self._options
            jobs = Offloading(self.store.backend.snapshot, self._clock)
            events, next_revision = yield from self.store.read_events(
                first,
                options.chunk_revisions,
                options.chunk_bytes,
                previous=demand.previous,
                span=demand.span,
                jobs=None if self.offload is None else jobs,
            )
            chunk = Chunk(
                first, next_revision, demand, Batch(events, self.store, floor)
            )
            yield from chunk.index(options.step_events)
            self._chunk = chunk
        return chunk

    def _wake(self) -> None:
        if self.on_work is not None:
            self.on_work()

    def request_progress(self, stream: WatchStream) -> None:
        """Handle a client's progress request as soon as possible."""
        self._progress[stream] = None
        self._report_progress()

    def _report_progress(self) -> None:
        """Send progress to waiting streams that are writable and caught up."""
        # A client resumes after the reported revision, and would miss waiting events.
        if self._head != self.store.revision and self.watcher_count:
            return
        for stream in list(self._progress):
            if stream.unsynced == 0 and stream.writable():
                del self._progress[stream]
                stream.progress_requested = False
                stream.send_progress(NO_WATCH_ID, self.store.revision)

    def next_deadline(self) -> float | None:
        """Return when to call ``tick`` next, or None if nothing is scheduled."""
        return self._notify_due[0][0] if self._notify_due else None

    def tick(self) -> None:
        """Send any progress notifications that are due."""
        if self._is_paused and self._queued:
            return  # No watcher is synced until ``end_pause``, which calls this again.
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
