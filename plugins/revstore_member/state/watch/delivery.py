"""Sends new events to the live watchers: at once if that is quick, or else in steps.

Invariants:

1. Batches are delivered one at a time, in order. Later events wait in a bounded queue.
2. A watcher that goes live during a delivery starts after the store's revision, so it
   needs nothing from that batch.
3. ``head`` advances only when a batch has reached all of its watchers.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence

from revstore.common.steps import Steps, advance
from revstore.types import Event
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.chunk import Chunk
from revstore_member.state.watch.encode import Batch, Piece
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.registry import Registry
from revstore_member.state.watch.watcher import Selection, Watcher

_Hits = Iterable[tuple[Selection, Sequence[int]]]
"""Selections, each with the positions of its events in a batch."""


class Delivery:
    """Serves the watchers that are LIVE."""

    def __init__(
        self,
        store: Store,
        options: WatchOptions,
        watchers: Registry,
        on_work: Callable[[], None],
        on_delivered: Callable[[], None],
    ) -> None:
        self._store = store
        self._options = options
        self._watchers = watchers
        self._on_work = on_work
        self._on_delivered = on_delivered
        self.reset()

    def reset(self) -> None:
        """Continue at the store's revision. There must be no watchers."""
        self.head = self._store.revision
        """Live watchers have received every event up to this revision."""
        self._received = self.head
        """The newest revision that has been accepted."""
        self._steps: Steps[None] | None = None
        self._queued: list[Event] = []
        self._has_gap = False
        """True if the events that follow ``_steps`` must come from the history."""

    @property
    def is_busy(self) -> bool:
        return self._steps is not None

    def add(self, events: Sequence[Event], *, may_send: bool) -> bool:
        """Accept new events. Return False if earlier ones are missing."""
        if self._has_gap:
            return True
        last = self._received
        if events[0].revision <= last:
            events = events[bisect_left(events, last + 1, key=lambda e: e.revision) :]
            if not events:
                return True
        if events[0].revision > last + 1:
            return False
        self._received = events[-1].revision
        if self._steps is not None:
            self._enqueue(events, may_send)
        elif not (may_send and self._maybe_deliver_at_once(events)):
            self._start(self._deliver_in_steps(events))
        return True

    def skip_to_history(self) -> None:
        """Let the live watchers read from the history what they have not been sent."""
        self._queued = []
        if self._steps is not None:
            self._has_gap = True
            return
        self._has_gap = False
        self._received = self._store.revision
        self._start(self._fall_behind(self._received))
        if self._watchers.count <= self._options.at_once_watchers_max:
            self._finish()

    def step(self) -> None:
        if self._steps is None or advance(self._steps):
            return
        self._steps = None
        self._on_delivered()
        queued = self._queued
        self._queued = []
        if self._has_gap:
            self.skip_to_history()
        elif queued:
            self._start(self._deliver_in_steps(queued))

    def _start(self, steps: Steps[None]) -> None:
        self._steps = steps
        self._on_work()

    def _finish(self) -> None:
        while self._steps is not None:
            self.step()

    def _enqueue(self, events: Sequence[Event], may_send: bool) -> None:
        self._queued += events
        if len(self._queued) <= self._options.queued_events_max:
            return
        # Writes outpace the steps. Only a few watchers may hold up the loop for that.
        if may_send and self._watchers.count <= self._options.step_watchers:
            self._finish()
        else:
            self.skip_to_history()

    def _maybe_deliver_at_once(self, events: Sequence[Event]) -> bool:
        options = self._options
        hits = None
        if live := self._watchers.live:
            if len(events) > options.step_events:
                return False
            hits = live.match(events, options.step_matches)
            if hits is None or self._is_crowd(hits):
                return False
        self.head = self._received
        if hits:
            # ``finish`` would raise and catch an exception for every batch.
            for _ in self._send(hits.items(), Batch(events, self._store)):
                pass
        self._on_delivered()
        return True

    def _is_crowd(self, selections: Iterable[Selection]) -> bool:
        limit = self._options.at_once_watchers_max
        if self._watchers.count <= limit:
            return False
        return sum([len(selection.watchers) for selection in selections]) > limit

    def _deliver_in_steps(self, events: Sequence[Event]) -> Steps[None]:
        batch = Batch(events, self._store)
        hits = yield from self._match(batch)
        yield from self._send(hits, batch)
        # A sink's callback may have caused a ``reset``.
        self.head = max(self.head, events[-1].revision)

    def _match(self, batch: Batch) -> Steps[_Hits]:
        options = self._options
        events = batch.events
        hits: dict[Selection, list[int]] = {}
        for first in range(0, len(events), options.step_events):
            part = events[first : first + options.step_events]
            found = self._watchers.live.match(part, options.step_matches, first)
            if found is None:
                return (yield from self._match_by_selection(batch))
            for selection, positions in found.items():
                hits.setdefault(selection, []).extend(positions)
            yield
        return hits.items()

    def _match_by_selection(self, batch: Batch) -> Steps[_Hits]:
        """Look up each selection's events only when it is served, to bound the memory."""
        first = batch.revisions[0]
        chunk = Chunk(first, batch.revisions[-1] + 1, batch)
        yield from chunk.index(self._options.step_events)
        selections = self._watchers.live.selections()
        return ((each, chunk.positions(each.spec, first)) for each in selections)

    def _send(self, hits: _Hits, batch: Batch) -> Steps[None]:
        options = self._options
        size = options.step_watchers
        room = options.live_responses_max
        work = 0
        for selection, positions in hits:
            if work >= size:
                work = 0
                yield
            work += 1 + len(positions)
            if not positions:
                continue
            spec = selection.spec
            if len(positions) > options.step_events:
                yield from batch.pre_encode(positions, spec, options.step_events)
            # With nothing merged, each revision has its own response.
            pieces = batch.pieces(
                positions,
                spec,
                merged_bytes_max=0,
                fragment_bytes=options.fragment_bytes,
            )
            watchers = list(selection.watchers)
            further_responses = (len(pieces) - 1) * len(watchers)
            serve = self._leave_to_sweep
            if further_responses <= room:
                room -= further_responses
                serve = self._push
            work += len(watchers)
            if len(watchers) <= size:
                serve(selection, watchers, pieces)
                continue
            for start in range(0, len(watchers), size):
                serve(selection, watchers[start : start + size], pieces)
                yield

    def _push(
        self, selection: Selection, watchers: list[Watcher], pieces: list[Piece]
    ) -> None:
        push = self._watchers.push
        first = pieces[0].first
        for watcher in watchers:
            # It may have been canceled during a yield or another watcher's send.
            if watcher.selection is not selection:
                continue
            unsent = pieces
            # It was created, or has caught up, while this batch was waiting.
            if watcher.next_revision > first:
                unsent = [p for p in pieces if p.first >= watcher.next_revision]
            push(watcher, unsent)

    def _leave_to_sweep(
        self, selection: Selection, watchers: list[Watcher], pieces: list[Piece]
    ) -> None:
        """Let watchers fall behind, since their responses would delay all others."""
        for watcher in watchers:
            if watcher.selection is selection:
                self._watchers.move(watcher, pieces[0].first, self._store.revision)

    def _fall_behind(self, revision: int) -> Steps[None]:
        """Move the live watchers that lack events up to ``revision`` to the sweep."""
        count = 0
        for selection in self._watchers.live.selections():
            for watcher in list(selection.watchers):
                if watcher.selection is selection and watcher.next_revision <= revision:
                    self._watchers.move(watcher, self.head + 1, self._store.revision)
                count += 1
                if not count % self._options.step_watchers:
                    yield
        self.head = revision
