"""Watchers, grouped so that identical requests are matched and encoded only once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from random import Random
from typing import Protocol

import msgspec

from revstore.types import Event
from revstore_member.state.mvcc.reads.key_ranges import KeyRange
from revstore_member.state.watch.intervals import IntervalIndex

PUTS = 1
DELETES = 2


class WatchSink(Protocol):
    """The outgoing side of a watch stream.

    The methods must not raise. ``send`` may cancel watchers or close the stream, and
    may call ``on_writable``.
    """

    def send(self, header_revision: int, body: bytes) -> None:
        """Send ``body`` with a header. A revision of 0 is omitted from the header."""

    def writable(self) -> bool:
        """Return False if full. The sink must call ``on_writable`` once it drains."""


class Spec(msgspec.Struct, frozen=True, gc=False):
    """What a watcher asked for. Equal specs get identical responses.

    The garbage collector ignores it, since its pauses grow with the number of objects.
    """

    key: bytes
    end: bytes | None
    """The exclusive end. Empty for a single key, and None for no upper bound."""
    kinds: int
    """A bit mask of PUTS and DELETES."""
    previous: bool
    fragment: bool
    notify: bool
    """True to send progress notifications while the watcher is idle."""

    @property
    def key_range(self) -> KeyRange:
        return self.key, self.key + b"\0" if self.end == b"" else self.end


class WatcherState(IntEnum):
    DETACHED = 0
    """Canceled, or in transition between two other states."""
    LIVE = 1
    """Caught up, and receiving events as they are applied."""
    BEHIND = 2
    """Reading history, starting at ``next_revision``."""
    BLOCKED = 3
    """Waiting for its stream to become writable."""
    FUTURE = 4
    """Waiting for the store to reach ``next_revision``."""


class Watcher(msgspec.Struct, eq=False):
    """A single watch on a stream."""

    watch_id: int
    stream: StreamState
    spec: Spec
    prefix: bytes
    """The encoded ``watch_id`` field."""
    send: Callable[[int, bytes], None]
    writable: Callable[[], bool]
    next_revision: int = 0
    """All requested events before this revision have been sent. It never decreases.
    For a LIVE watcher it is only a lower bound, since the hub tracks its position."""
    singles_left: int = 0
    """The number of revisions that it still gets one to a response while it lags."""
    state: WatcherState = WatcherState.DETACHED
    selection: Selection | None = None
    idle: bool = True
    """True if nothing has been sent during the current progress interval."""


class StreamState:
    """A stream as the hub sees it: its watchers and its sink."""

    __slots__ = (
        "blocked",
        "closed",
        "compacted",
        "notify_period",
        "sink",
        "unsynced",
        "watchers",
    )

    def __init__(self, sink: WatchSink, notify_period: float) -> None:
        self.sink = sink
        self.notify_period = notify_period
        """Seconds between progress notifications, including this stream's jitter."""
        self.closed = False
        self.watchers: dict[int, Watcher] = {}
        self.blocked: dict[Watcher, None] = {}
        """Watchers waiting for the sink to become writable."""
        self.compacted: set[int] = set()
        """The IDs of watchers that a compaction has canceled, but the client has not."""
        self.unsynced = 0
        """Number of watchers that are not LIVE."""

    def writable(self) -> bool:
        return self.sink.writable()

    def send_if_open(self, header_revision: int, body: bytes) -> None:
        if not self.closed:
            self.sink.send(header_revision, body)

    def send_compacted(self, watcher: Watcher, fields: bytes) -> None:
        """Report a watcher as canceled, with ``encode.compacted_fields``."""
        self.compacted.add(watcher.watch_id)
        self.send_if_open(0, watcher.prefix + fields)


class Selection(msgspec.Struct, eq=False):
    """The live watchers that share a spec."""

    spec: Spec
    watchers: dict[Watcher, None] = msgspec.field(default_factory=dict)


class Selections:
    """The live watchers, indexed by key and range."""

    def __init__(self, random: Random) -> None:
        self._by_spec: dict[Spec, Selection] = {}
        self._by_key: dict[bytes, list[Selection]] = {}
        self._by_range: IntervalIndex[Selection] = IntervalIndex(random)

    def __bool__(self) -> bool:
        return bool(self._by_spec)

    def selections(self) -> list[Selection]:
        return list(self._by_spec.values())

    def add(self, watcher: Watcher) -> None:
        spec = watcher.spec
        selection = self._by_spec.get(spec)
        if selection is None:
            selection = self._by_spec[spec] = Selection(spec)
            if spec.end == b"":
                self._by_key.setdefault(spec.key, []).append(selection)
            else:
                self._by_range.add(spec.key, spec.end, selection)
        selection.watchers[watcher] = None
        watcher.selection = selection

    def remove(self, watcher: Watcher) -> None:
        spec = watcher.spec
        selection = self._by_spec[spec]
        del selection.watchers[watcher]
        watcher.selection = None
        if selection.watchers:
            return
        del self._by_spec[spec]
        if spec.end != b"":
            self._by_range.remove(spec.key, spec.end, selection)
            return
        same_key = self._by_key[spec.key]
        same_key.remove(selection)
        if not same_key:
            del self._by_key[spec.key]

    def match(
        self, events: Sequence[Event], range_matches_max: int, first: int = 0
    ) -> dict[Selection, list[int]] | None:
        """Return each selection's matching event positions, numbered from ``first``.

        Return None if the events lie in more than ``range_matches_max`` ranges in all.
        """
        hits: dict[Selection, list[int]] = {}
        by_key = self._by_key
        by_range = self._by_range if self._by_range else None
        room = range_matches_max
        for position, event in enumerate(events, first):
            kind = DELETES if event.deleted else PUTS
            for selection in by_key.get(event.key, ()):
                if selection.spec.kinds & kind:
                    hits.setdefault(selection, []).append(position)
            if by_range is None:
                continue
            found = by_range.find(event.key, room)
            room -= len(found)
            if room < 0:
                return None
            for selection in found:
                if selection.spec.kinds & kind:
                    hits.setdefault(selection, []).append(position)
        return hits
