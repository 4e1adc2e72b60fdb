"""The watch hub: delivers events to all watchers of a member.

A watcher is LIVE (gets events as they are applied), BEHIND (reads history), BLOCKED
(its stream's send buffer is full) or FUTURE (starts at a later revision).

Invariants:

1. A watcher gets its events in order, exactly once, in whole revisions, and without a
   gap until it is canceled.
2. No events are buffered for a blocked stream. Its watchers only keep their next
   revision, and read history later.
3. ``notify`` does work only for live watchers. ``step`` does a bounded amount of work
   for those that are behind, and for batches that are too large for ``notify``.
4. Progress up to a revision is reported only if all events up to it were sent.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Sequence
from random import Random
from typing import Protocol

import msgspec

from revstore.common.steps import Steps, advance, finish
from revstore.interfaces.ports import Clock
from revstore.state.watch.catchup import Chunk, Waiting
from revstore.state.watch.encode import FRAGMENT, NO_WATCH_ID, Batch, Piece
from revstore.state.watch.stream import WatchStream
from revstore.state.watch.watcher import (
    Place,
    Selection,
    Selections,
    Spec,
    Watcher,
    WatchSink,
)
from revstore.types import Event


class History(Protocol):
    """The methods of a store that the hub uses."""

    @property
    def revision(self) -> int:
        """The current revision."""
        ...

    @property
    def compact_revision(self) -> int:
        """Older revisions may be compacted; -1 if there was no compaction."""
        ...

    @property
    def history_revision(self) -> int:
        """The newest revision up to which all events exist."""
        ...

    def get(self, key: bytes, revision: int = 0) -> bytes | None:
        """Return the pair at a revision. Raises: ApiError COMPACTED."""
        ...

    def read_events(
        self, first_revision: int, limit_revisions: int, limit_bytes: int
    ) -> Steps[tuple[list[Event], int]]:
        """Return the events of whole revisions, and the revision to continue from."""
        ...


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and intervals of the hub; the defaults are etcd's where it has them."""

    notify_interval_s: float = 600.0
    """Time between progress notifications for an idle watcher that requested them."""
    notify_jitter: float = 0.1
    """Maximum random extension of the interval, as a fraction; chosen per stream."""
    piece_bytes: int = 1 << 20
    """Size after which a response ends at the next revision boundary."""
    fragment_bytes: int = 1_572_864 + 524_288
    """Size at which a response is split, if the watcher allows fragments."""
    chunk_revisions: int = 256
    """Number of revisions of history that one step reads."""
    chunk_bytes: int = 1 << 20
    chunk_watchers: int = 512
    """Number of watchers that one step serves."""
    step_events: int = 2048
    """Number of events that one step matches or encodes."""
    queued_events_max: int = 200_000
    """Number of events that may wait while a large batch is delivered in steps."""


class WatchHub:
    """All watchers of one store. Not thread-safe."""

    def __init__(
        self,
        store: History,
        clock: Clock,
        options: WatchOptions | None = None,
        *,
        random: Random | None = None,
    ) -> None:
        self._store = store
        self._clock = clock
        self._options = options or WatchOptions()
        self._random = random or Random(0)
        self._head = store.revision
        self._live = Selections(self._random)
        self._behind = Waiting()
        self._future: dict[int, dict[Watcher, None]] = {}
        self._future_starts: list[int] = []
        self._chunk: Chunk | None = None
        self._catching_up: Steps[None] | None = None
        self._delivery: Steps[None] | None = None
        """Delivers a large batch, and then the events of ``_queued``."""
        self._queued: list[Event] = []
        self._received = 0
        """The newest revision that ``notify`` has accepted."""
        self._progress: dict[WatchStream, None] = {}
        self._notify_due: list[tuple[float, int, WatchStream]] = []
        self._notify_streams: set[WatchStream] = set()
        self._notify_number = 0
        self._watchers = 0
        self.on_work: Callable[[], None] | None = None
        """Called when there is new work for ``step``."""

    @property
    def active(self) -> bool:
        """True if there are watchers. If so, ``notify`` must get every event."""
        return self._watchers > 0

    @property
    def delivering(self) -> bool:
        """True while a large batch is delivered in steps."""
        return self._delivery is not None

    @property
    def watcher_count(self) -> int:
        """Number of all watchers."""
        return self._watchers

    @property
    def slow_watcher_count(self) -> int:
        """Number of watchers that read history."""
        return len(self._behind)

    @property
    def revision(self) -> int:
        """The current revision of the store."""
        return self._store.revision

    @property
    def compact_revision(self) -> int:
        """Older revisions may be compacted; -1 if there was no compaction."""
        return self._store.compact_revision

    def open_stream(self, sink: WatchSink) -> WatchStream:
        """Open a stream without watchers; the caller must close it."""
        options = self._options
        jitter = 1 + options.notify_jitter * self._random.random()
        return WatchStream(self, sink, options.notify_interval_s * jitter)

    # ----- events

    def notify(self, events: Sequence[Event]) -> None:
        """Deliver applied events: whole revisions, in order, after the store can read
        them.

        Events that were delivered before are ignored. If events are missing, the live
        watchers read them from history. Raises: StorageError.
        """
        if self._watchers == 0 or not events:
            return
        last = self._head if self._delivery is None else self._received
        if events[0].revision <= last:
            events = events[bisect_left(events, last + 1, key=lambda e: e.revision) :]
            if not events:
                return
        if events[0].revision > last + 1:
            # Events are missing, for example after a snapshot was installed.
            self.resync()
            return
        self._received = events[-1].revision
        if self._delivery is not None:
            self._queued += events
            if len(self._queued) > self._options.queued_events_max:
                finish(self._delivery)
            return
        if self._live and len(events) > self._options.step_events:
            self._delivery = self._deliver_in_steps(events)
            self._wake()
            return
        self._head = self._received
        hits = self._live.match(events) if self._live else None
        if hits:
            batch = Batch(events, self._store)
            for selection, positions in hits.items():
                self._deliver(selection, positions, batch)
        self._on_delivered()

    def _deliver_in_steps(self, events: Sequence[Event]) -> Steps[None]:
        """Deliver a large batch. Watchers that become live meanwhile start after it."""
        batch, size = Batch(events, self._store), self._options.step_events
        hits: dict[Selection, list[int]] = {}
        for first in range(0, len(events), size):
            part = self._live.match(events[first : first + size], first)
            for selection, positions in part.items():
                hits.setdefault(selection, []).extend(positions)
            yield
        for selection, positions in hits.items():
            yield from self._encode_ahead(batch, positions, selection.spec)
        # In a single step, because ``_head`` is the position of all live watchers.
        self._head = events[-1].revision
        for selection, positions in hits.items():
            self._deliver(selection, positions, batch)
        queued, self._queued, self._delivery = self._queued, [], None
        self._on_delivered()
        self.notify(queued)

    def _encode_ahead(
        self, batch: Batch, positions: Sequence[int], spec: Spec
    ) -> Steps[None]:
        """Fill the batch's cache of encoded events, if there are many."""
        size = self._options.step_events
        encode = batch.with_previous if spec.previous else batch.plain
        for end in range(size, len(positions), size):
            for position in positions[end - size : end]:
                encode(position)
            yield

    def _on_delivered(self) -> None:
        if self._future_starts:
            self._start_future()
        if self._progress:
            self._report_progress()

    def _deliver(
        self, selection: Selection, positions: list[int], batch: Batch
    ) -> None:
        spec = selection.spec
        pieces = self._pieces(batch, positions, spec)
        head = self._store.revision
        first = batch.revisions[0]
        watchers = list(selection.watchers)
        if len(pieces) > 1 or selection.floor > first or pieces[0].fragments:
            for watcher in watchers:
                if watcher.selection is selection:
                    own = pieces
                    if watcher.next_revision > first:
                        rest = _from_revision(batch, positions, watcher.next_revision)
                        own = self._pieces(batch, rest, spec)
                    self._push(watcher, own, head)
            return
        # The common case, even for thousands of watchers: one message for all.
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
        """Send pieces while the stream is writable; False if some are left."""
        for piece in pieces:
            if not watcher.writable():
                self._block(watcher, piece.first)
                return False
            watcher.idle = False
            if not piece.fragments:
                watcher.send(head, watcher.prefix + piece.body)
            else:
                for fragment in piece.fragments[:-1]:
                    watcher.send(head, watcher.prefix + FRAGMENT + fragment)
                watcher.send(head, watcher.prefix + piece.fragments[-1])
            if watcher.place is Place.GONE:
                return False
        return True

    # ----- places of watchers

    def start(self, watcher: Watcher, start_revision: int) -> None:
        """Add a new watcher; start revision 0 means only new events."""
        if self._watchers == 0:
            self._head = self._store.revision
            self._delivery, self._queued = None, []
        self._watchers += 1
        stream = watcher.stream
        stream.watchers[watcher.watch_id] = watcher
        stream.unsettled += 1
        following = self._store.revision + 1
        watcher.next_revision = start_revision or following
        if watcher.next_revision < following:
            self._go_behind(watcher)
        elif watcher.next_revision == following:
            self._go_live(watcher)
        else:
            self._go_future(watcher)
        if watcher.spec.notify and stream not in self._notify_streams:
            self._notify_streams.add(stream)
            self._set_notify(stream)

    def drop(self, watcher: Watcher) -> None:
        """Remove a watcher."""
        if watcher.place is Place.GONE:
            return
        stream = watcher.stream
        self._leave(watcher)
        stream.unsettled -= 1
        del stream.watchers[watcher.watch_id]
        self._watchers -= 1
        if stream.progress_asked and stream.unsettled == 0:
            self._wake()

    def _leave(self, watcher: Watcher) -> None:
        """Remove a watcher from its place; it is GONE until it gets another one."""
        place = watcher.place
        if place is Place.LIVE:
            self._live.remove(watcher)
            watcher.stream.unsettled += 1
        elif place is Place.BEHIND:
            self._behind.remove(watcher)
        elif place is Place.BLOCKED:
            del watcher.stream.blocked[watcher]
        elif place is Place.FUTURE:
            group = self._future[watcher.next_revision]
            del group[watcher]
            if not group:
                del self._future[watcher.next_revision]
                # Removed starts stay in the heap until they are the majority.
                if len(self._future_starts) > 2 * len(self._future) + 64:
                    self._future_starts = sorted(self._future)
        watcher.place = Place.GONE

    def _go_live(self, watcher: Watcher) -> None:
        self._live.add(watcher)
        watcher.place = Place.LIVE
        watcher.stream.unsettled -= 1

    def _go_behind(self, watcher: Watcher) -> None:
        self._behind.add(watcher)
        watcher.place = Place.BEHIND
        self._wake()

    def _go_future(self, watcher: Watcher) -> None:
        start = watcher.next_revision
        if start not in self._future:
            self._future[start] = {}
            heapq.heappush(self._future_starts, start)
        self._future[start][watcher] = None
        watcher.place = Place.FUTURE

    def _block(self, watcher: Watcher, revision: int) -> None:
        """Stop sending to a watcher, and keep only the revision to continue from."""
        if watcher.place is not Place.GONE:
            self._leave(watcher)
        watcher.next_revision = max(watcher.next_revision, revision)
        watcher.stream.blocked[watcher] = None
        watcher.place = Place.BLOCKED

    def unblock(self, stream: WatchStream) -> None:
        """Continue the watchers of a stream that is writable again."""
        for watcher in list(stream.blocked):
            self._leave(watcher)
            self._go_behind(watcher)
        if stream.progress_asked:
            self._wake()

    def forget(self, stream: WatchStream) -> None:
        """Remove a stream that is closed."""
        self._progress.pop(stream, None)
        self._notify_streams.discard(stream)
        due = self._notify_due
        # Closed streams stay in the heap until they are the majority.
        if len(due) > 2 * len(self._notify_streams) + 64:
            self._notify_due = [
                entry for entry in due if entry[2] in self._notify_streams
            ]
            heapq.heapify(self._notify_due)

    def _start_future(self) -> None:
        starts = self._future_starts
        while starts and starts[0] <= self._head + 1:
            start = heapq.heappop(starts)
            for watcher in self._future.pop(start, ()):
                watcher.place = Place.GONE
                if start == self._head + 1:
                    self._go_live(watcher)
                else:
                    self._go_behind(watcher)

    def resync(self, store: History | None = None) -> None:
        """Let every live watcher continue from history, after the store has skipped
        events.

        ``store`` replaces the store after a snapshot was installed. No watcher gets an
        event twice or misses one.
        """
        if store is not None:
            self._store = store
        self._chunk = self._catching_up = self._delivery = None
        self._queued = []
        for watcher in self._live.watchers():
            self._leave(watcher)
            watcher.next_revision = max(watcher.next_revision, self._head + 1)
            if watcher.next_revision > self._store.revision:
                self._go_live(watcher)
            else:
                self._go_behind(watcher)
        self._head = self._store.revision
        self._start_future()
        if self._progress:
            self._wake()

    # ----- catching up

    def step(self) -> bool:
        """Do a bounded amount of work; True if there is more to do now.

        Raises: StorageError.
        """
        if self._delivery is not None:
            advance(self._delivery)
        if self._behind:
            steps = self._catching_up or self._catch_up()
            self._catching_up = steps if advance(steps) else None
        if not self._behind:
            self._chunk = self._catching_up = None
        if self._progress:
            self._report_progress()
        return bool(self._behind) or self._delivery is not None

    def _catch_up(self) -> Steps[None]:
        """Serve the next watchers in line; only a large chunk takes several steps."""
        store, options = self._store, self._options
        first = self._behind.first()
        if first < store.compact_revision:
            for watcher in self._behind.turn(first, first, options.chunk_watchers):
                self.drop(watcher)
                watcher.stream.send_compacted(watcher)
            return
        if first > store.history_revision:
            return
        chunk = yield from self._read(first)
        shared: dict[tuple[Spec, int], list[Piece]] = {}
        last = chunk.next_revision - 1
        for watcher in self._behind.turn(first, last, options.chunk_watchers):
            wanted = (watcher.spec, watcher.next_revision)
            pieces = shared.get(wanted)
            if pieces is None:
                batch, positions = chunk.batch, chunk.positions(*wanted)
                yield from self._encode_ahead(batch, positions, watcher.spec)
                pieces = shared[wanted] = self._pieces(batch, positions, watcher.spec)
            # It may have been canceled meanwhile, or while sending to another watcher.
            if watcher.place is not Place.BEHIND:
                continue
            if self._push(watcher, pieces, store.revision):
                self._leave(watcher)
                watcher.next_revision = chunk.next_revision
                if chunk.next_revision > store.revision:
                    self._go_live(watcher)
                else:
                    self._go_behind(watcher)

    def _read(self, first: int) -> Steps[Chunk]:
        """Read history from ``first`` on, or return the last chunk if it has that."""
        chunk = self._chunk
        floor = self._store.compact_revision
        if (
            chunk is None
            or not chunk.first <= first < chunk.next_revision
            or chunk.batch.floor != floor
        ):
            options = self._options
            events, following = yield from self._store.read_events(
                first, options.chunk_revisions, options.chunk_bytes
            )
            chunk = Chunk(first, following, Batch(events, self._store, floor))
            yield from chunk.index(options.step_events)
            self._chunk = chunk
        return chunk

    def _wake(self) -> None:
        if self.on_work is not None:
            self.on_work()

    # ----- progress notifications

    def want_progress(self, stream: WatchStream) -> None:
        """Report progress on a stream as soon as possible, on request of its client."""
        self._progress[stream] = None
        self._report_progress()

    def _report_progress(self) -> None:
        """Respond to the streams that are writable and have all events."""
        if self._head != self._store.revision and self._watchers:
            return
        for stream in list(self._progress):
            if stream.unsettled == 0 and stream.writable():
                del self._progress[stream]
                stream.progress_asked = False
                stream.send_progress(NO_WATCH_ID, self._store.revision)

    def next_deadline(self) -> float | None:
        """Time of the next ``tick`` that has work; None if none is scheduled."""
        return self._notify_due[0][0] if self._notify_due else None

    def tick(self) -> None:
        """Send the progress notifications that are due to idle watchers."""
        now = self._clock.now()
        due = self._notify_due
        while due and due[0][0] <= now:
            stream = heapq.heappop(due)[2]
            if stream in self._notify_streams:
                self._notify(stream)
                self._set_notify(stream)

    def _notify(self, stream: WatchStream) -> None:
        head = self._head
        current = head == self._store.revision
        for watcher in list(stream.watchers.values()):
            if not watcher.spec.notify:
                continue
            settled = watcher.place is Place.LIVE and current
            if watcher.idle and settled and stream.writable():
                stream.send_progress(watcher.watch_id, head)
            watcher.idle = True

    def _set_notify(self, stream: WatchStream) -> None:
        self._notify_number += 1
        deadline = self._clock.now() + stream.notify_period
        heapq.heappush(self._notify_due, (deadline, self._notify_number, stream))


def _from_revision(
    batch: Batch, positions: Sequence[int], revision: int
) -> Sequence[int]:
    start = bisect_left(batch.revisions, revision)
    return positions[bisect_left(positions, start) :]
