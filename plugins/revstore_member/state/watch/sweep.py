"""Catches lagging watchers up, with one sweep over the history.

A turn reads one chunk, and serves every watcher whose next revision is in it. They all
continue after the chunk, so the sweep collects watchers on its way to the head.

Invariants:

1. Every other turn is for the oldest watchers. The rest go alternately to the newest,
   so that one near the head waits for three chunks at most, and to those that have
   waited longest, so that new watchers starve nobody.
2. A chunk has only the keys that its watchers want, and nothing is read or encoded for
   a full stream.
3. With ``offload``, another thread reads the flushed history.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from revstore.common.steps import Job, Steps
from revstore.interfaces.ports import Clock
from revstore_member.state.mvcc.history.changes_reader import Offloading
from revstore_member.state.mvcc.history.log_pages import JoinHints
from revstore_member.state.mvcc.reads.key_ranges import KeyRanges
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.chunk import Chunk
from revstore_member.state.watch.encode import Batch, Piece, compacted_fields
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.registry import Registry
from revstore_member.state.watch.watcher import Spec, Watcher, WatcherState

Offload = Callable[[Job[Any], Callable[[], None]], None]

_Request = tuple[Spec, int, bool]
"""A watcher's spec, its next revision, and whether revisions may share a response."""


class Sweep:
    """Serves the watchers that are BEHIND, a bounded step at a time."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        options: WatchOptions,
        watchers: Registry,
        on_work: Callable[[], None],
    ) -> None:
        self._store = store
        self._clock = clock
        self._options = options
        self._watchers = watchers
        self._on_work = on_work
        self._turn: Steps[None] | None = None
        self._is_reading = False
        """True while another thread runs a job of ``_turn``."""
        self._turns = 0
        """The number of chunks that have been read."""
        self._hints = JoinHints()

    def step(self, offload: Offload | None) -> bool:
        """Do a bounded amount of work. Return True if more can be done at once."""
        if self._is_reading:
            return False
        behind = self._watchers.behind
        if behind:
            turn = self._turn or self._take_turn(uses_jobs=offload is not None)
            outcome = next(turn, False)
            self._turn = None if outcome is False else turn
            if isinstance(outcome, Job) and offload is not None:
                self._is_reading = True
                offload(outcome, self._on_read)
                return False
        if not self._watchers.has_lagging:
            self.abandon()
        elif not behind:
            self._turn = None  # Blocked watchers will need the hints again.
        return bool(behind)

    def abandon(self) -> None:
        """Drop the history being read, with its pin and read view; ``step`` restarts."""
        self._turn = None
        self._hints = JoinHints()

    def _on_read(self) -> None:
        self._is_reading = False
        self._on_work()

    def _take_turn(self, *, uses_jobs: bool) -> Steps[None]:
        store = self._store
        behind = self._watchers.behind
        if behind.oldest() < store.compact_revision:
            self._cancel_compacted()
            return
        if behind.oldest() > store.history_revision:
            return  # A large deletion has yet to write these events.
        watchers = self._pick_writable(self._next_start())
        if not watchers:
            return
        self._turns += 1
        head = store.history_revision
        chunk = yield from self._read(watchers, uses_jobs)
        yield from self._send(chunk, watchers, reaches_head=chunk.next_revision > head)

    def _cancel_compacted(self) -> None:
        """Cancel watchers whose next events are gone; they must never skip any."""
        end = self._store.compact_revision
        for watcher in self._watchers.behind.pick(0, end, self._options.step_responses):
            # Sending to another watcher may have canceled this one.
            if watcher.state is WatcherState.BEHIND:
                self._watchers.remove(watcher)
                fields = compacted_fields(self._store, watcher.next_revision)
                watcher.stream.send_compacted(watcher, fields)

    def _next_start(self) -> int:
        """Return the revision at which this turn reads (invariant 1)."""
        behind = self._watchers.behind
        start = behind.oldest()
        if self._turns % 4 == 1:
            start = behind.oldest(behind.newest() - self._options.near_revisions)
        elif self._turns % 4 == 3:
            start = behind.longest_waiting()
        return start if start <= self._store.history_revision else behind.oldest()

    def _pick_writable(self, first: int) -> list[Watcher]:
        """Return the watchers that a chunk from ``first`` may reach, oldest first."""
        options = self._options
        end = min(first + options.chunk_revisions, self._store.history_revision + 1)
        picked = self._watchers.behind.pick(first, end, options.chunk_watchers)
        return list(filter(self._is_ready, picked))

    def _is_ready(self, watcher: Watcher) -> bool:
        """Return whether a watcher can be sent events; block it if its stream is full."""
        # It may have been canceled during a yield or another watcher's send.
        if watcher.state is not WatcherState.BEHIND:
            return False
        if watcher.writable():
            return True
        self._watchers.block(watcher, watcher.next_revision)
        return False

    def _read(self, watchers: Sequence[Watcher], uses_jobs: bool) -> Steps[Chunk]:
        store = self._store
        options = self._options
        specs = {watcher.spec for watcher in watchers}
        # Watchers with one spec share the bytes, and those on one stream its capacity.
        shares = min(len(specs), len({watcher.stream for watcher in watchers}))
        first = watchers[0].next_revision
        floor = store.compact_revision
        jobs = Offloading(store.backend.snapshot, self._clock)
        events, next_revision = yield from store.read_events(
            first,
            options.chunk_revisions,
            max(options.chunk_bytes, shares * options.chunk_bytes_per_watcher),
            previous=any(spec.previous for spec in specs),
            keys=KeyRanges(spec.key_range for spec in specs),
            jobs=jobs if uses_jobs else None,
            hints=self._hints,
        )
        chunk = Chunk(first, next_revision, Batch(events, store, floor))
        yield from chunk.index(options.step_events)
        return chunk

    def _send(
        self, chunk: Chunk, watchers: Sequence[Watcher], *, reaches_head: bool
    ) -> Steps[None]:
        """Send each watcher its part of a chunk. Watchers that are alike share pieces."""
        registry = self._watchers
        work = 0
        for request, alike in _group(watchers, chunk.next_revision).items():
            pieces: list[Piece] | None = None
            for watcher in alike:
                if pieces is None and self._is_ready(watcher):
                    pieces = yield from self._encode(chunk, request)
                if pieces is None or watcher.state is not WatcherState.BEHIND:
                    continue
                if not pieces or registry.push(watcher, pieces):
                    registry.move(watcher, chunk.next_revision, self._store.revision)
                    # Under constant writes, it may keep up without becoming live.
                    if reaches_head:
                        registry.mark_current(watcher)
                work += 1 + len(pieces)
                if work >= self._options.step_responses:
                    work = 0
                    yield

    def _encode(self, chunk: Chunk, request: _Request) -> Steps[list[Piece]]:
        spec, next_revision, may_merge = request
        options = self._options
        positions = chunk.positions(spec, next_revision)
        if not positions:
            return []
        yield from chunk.batch.pre_encode(positions, spec, options.step_events)
        return chunk.batch.pieces(
            positions,
            spec,
            merged_bytes_max=options.merged_bytes_max if may_merge else 0,
            fragment_bytes=options.fragment_bytes,
        )


def _group(watchers: Sequence[Watcher], end: int) -> dict[_Request, list[Watcher]]:
    """Group the watchers that need a revision before ``end``, by their responses."""
    groups: dict[_Request, list[Watcher]] = {}
    for watcher in watchers:
        if watcher.next_revision < end:
            request = watcher.spec, watcher.next_revision, watcher.singles_left <= 0
            groups.setdefault(request, []).append(watcher)
    return groups
