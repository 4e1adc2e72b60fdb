"""Watchers, grouped by the events that they request.

Invariants:

1. Watchers with equal requests share a Selection. Events are matched and encoded once
   for all of them.
2. A watcher is in exactly one place, which is in ``place``. The hub counts the watchers
   of each stream that are not live.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from random import Random
from typing import TYPE_CHECKING, NamedTuple, Protocol

from revstore.state.watch.encode import id_field
from revstore.state.watch.intervals import IntervalIndex
from revstore.types import Event

if TYPE_CHECKING:
    from revstore.state.watch.stream import WatchStream

PUTS = 1
DELETES = 2


class WatchSink(Protocol):
    """Sends the responses of one stream; called only by the hub.

    The methods must not raise. ``send`` may cancel watchers or close the stream, and
    may call ``on_writable``.
    """

    def send(self, header_revision: int, body: bytes) -> None:
        """Send a response, given its header's revision and all other fields.

        Revision 0 means a header without a revision.
        """
        ...

    def writable(self) -> bool:
        """Return whether events may be sent. After returning False, call the stream's
        ``on_writable`` when that changes."""
        ...


class Spec(NamedTuple):
    """The request of a watcher; equal specs get equal responses."""

    key: bytes
    end: bytes | None
    """Exclusive end; empty: only ``key``; None: all keys from ``key`` on."""
    kinds: int
    """Bitwise or of PUTS and DELETES."""
    previous: bool
    fragment: bool
    notify: bool
    """True to send progress notifications while the watcher is idle."""


class Place(IntEnum):
    """State of a watcher."""

    GONE = 0
    """Canceled; nothing is sent any more."""
    LIVE = 1
    """Has all events up to the hub's revision, and gets new ones at once."""
    BEHIND = 2
    """Reads history from ``next_revision`` on."""
    BLOCKED = 3
    """Waits until its stream is writable, then reads history."""
    FUTURE = 4
    """Waits until the store reaches ``next_revision``."""


class Watcher:
    """One watcher of a stream.

    Invariant: all matching events below ``next_revision`` were sent, or are excluded by
    the start revision. ``next_revision`` never decreases. While the watcher is LIVE it
    is only a lower bound, because the hub's revision applies.
    """

    __slots__ = (
        "idle",
        "next_revision",
        "place",
        "prefix",
        "selection",
        "send",
        "spec",
        "stream",
        "watch_id",
        "writable",
    )

    def __init__(
        self, watch_id: int, stream: WatchStream, spec: Spec, sink: WatchSink
    ) -> None:
        self.watch_id = watch_id
        self.stream = stream
        self.spec = spec
        self.prefix = id_field(watch_id)
        self.send: Callable[[int, bytes], None] = sink.send
        self.writable: Callable[[], bool] = sink.writable
        self.next_revision = 0
        self.place = Place.GONE
        self.selection: Selection | None = None
        self.idle = True
        """True if nothing was sent since the last progress notification was due."""


class Selection:
    """All live watchers with one spec.

    ``floor`` is at least the maximum ``next_revision`` of the watchers when they were
    added. From that revision on all of them get the same events.
    """

    __slots__ = ("floor", "spec", "watchers")

    def __init__(self, spec: Spec) -> None:
        self.spec = spec
        self.watchers: dict[Watcher, None] = {}
        self.floor = 0


class Selections:
    """The live watchers, indexed by key and range."""

    def __init__(self, random: Random) -> None:
        self._by_spec: dict[Spec, Selection] = {}
        self._by_key: dict[bytes, list[Selection]] = {}
        self._by_range: IntervalIndex[Selection] = IntervalIndex(random)

    def __bool__(self) -> bool:
        return bool(self._by_spec)

    def watchers(self) -> list[Watcher]:
        """Return all live watchers."""
        return [
            watcher
            for selection in self._by_spec.values()
            for watcher in selection.watchers
        ]

    def add(self, watcher: Watcher) -> None:
        """Add a watcher that is live from its ``next_revision`` on."""
        spec = watcher.spec
        selection = self._by_spec.get(spec)
        if selection is None:
            selection = self._by_spec[spec] = Selection(spec)
            if spec.end == b"":
                self._by_key.setdefault(spec.key, []).append(selection)
            else:
                self._by_range.add(spec.key, spec.end, selection)
        selection.watchers[watcher] = None
        selection.floor = max(selection.floor, watcher.next_revision)
        watcher.selection = selection

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher. Raises: KeyError: it is not live."""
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
        self, events: Sequence[Event], first: int = 0
    ) -> dict[Selection, list[int]]:
        """Match events to selections; return their positions relative to ``first``."""
        hits: dict[Selection, list[int]] = {}
        by_key = self._by_key
        by_range = self._by_range if self._by_range else None
        for position, event in enumerate(events, first):
            kind = DELETES if event.deleted else PUTS
            for selection in by_key.get(event.key, ()):
                if selection.spec.kinds & kind:
                    hits.setdefault(selection, []).append(position)
            if by_range is None:
                continue
            for selection in by_range.find(event.key):
                if selection.spec.kinds & kind:
                    hits.setdefault(selection, []).append(position)
        return hits
