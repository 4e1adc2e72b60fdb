"""Encodes watch responses, except for the header.

Each event is encoded at most once per batch and variant (with or without its previous
pair), and all watchers share the bytes. A revision is split across responses only by
fragmentation.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

from revstore import errors
from revstore.common.kernels import LazyKernel
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.proto import kv_pb2, tags
from revstore.proto.rpc_pb2 import WatchResponse
from revstore.proto.varint import varint
from revstore.types import Event
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.watcher import Spec

if TYPE_CHECKING:
    from revstore_member.state.watch import events_kernel


EVENTS: LazyKernel[events_kernel.Code] = LazyKernel(__package__, "events")

NO_WATCH_ID = -1
"""The watch ID for responses that are not tied to a watcher."""

CREATED = WatchResponse(created=True).SerializeToString()
CANCELED = WatchResponse(canceled=True).SerializeToString()
FRAGMENT = WatchResponse(fragment=True).SerializeToString()
_DELETE = kv_pb2.Event(type="DELETE").SerializeToString()


def id_field(watch_id: int) -> bytes:
    return tags.WATCH_ID + varint(watch_id) if watch_id else b""


def compacted_fields(store: Store, needed: int) -> bytes:
    """Return the fields that cancel a watcher whose next revision is gone."""
    # The client resumes at the reported revision, so that must not be a skipped one.
    first = max(needed, store.compact_revision)
    return CANCELED + compact_revision_field(store.skips.end_of(first) or first)


def compact_revision_field(revision: int) -> bytes:
    return tags.WATCH_COMPACT_REVISION + varint(revision)


def reason_field(reason: str) -> bytes:
    return tags.wrap(tags.WATCH_CANCEL_REASON, reason.encode())


def event_fields(events: list[Event], previous: list[bytes | None]) -> list[bytes]:
    """Encode each event with its previous pair.

    Kernel: ``events_kernel.event_fields`` (tests/system/kernels/compare_events.py).
    """
    if (kernel := EVENTS.code) is not None:
        return kernel.event_fields(events, previous)
    return list(map(event_field, events, previous))


def event_field(event: Event, previous: bytes | None) -> bytes:
    """Encode one element of ``events``: the tag, length and mvccpb.Event."""
    pair = event.kv
    head = tags.EVENT_KV
    if event.deleted:
        pair = pair + tags.KV_MOD + varint(event.revision)
        head = _DELETE + head
    head += varint(len(pair))
    tail = b"" if previous is None else tags.wrap(tags.EVENT_PREV_KV, previous)
    size = varint(len(head) + len(pair) + len(tail))
    return b"".join((tags.WATCH_EVENTS, size, head, pair, tail))


class Piece(NamedTuple):
    """One response, containing only whole revisions."""

    first: int
    """First revision in the piece."""
    last: int
    """Last revision in the piece, and so the revision of its header."""
    body: bytes
    """The encoded events."""
    fragments: tuple[bytes, ...] = ()
    """The same events split into fragments; empty if they fit into one message."""


class Batch:
    """Consecutive events, encoded lazily.

    Events at or below ``floor``, the compact revision, are sent without their previous
    pairs even if those still exist.
    """

    def __init__(self, events: Sequence[Event], store: Store, floor: int = 0) -> None:
        self.events = events
        self.floor = floor
        self.revisions = [event.revision for event in events]
        self._store = store
        self._plain: dict[int, bytes] = {}
        self._with_previous: dict[int, bytes] = {}
        self._before: list[int] = []

    def since(self, positions: Sequence[int], revision: int) -> Sequence[int]:
        """Drop the positions of events before ``revision``."""
        start = bisect_left(self.revisions, revision)
        return positions[bisect_left(positions, start) :]

    def encode(self, positions: Sequence[int], *, previous: bool) -> list[bytes]:
        """Encode events; with ``previous``, add the pairs that are still available."""
        encoded = self._with_previous if previous else self._plain
        if missing := [position for position in positions if position not in encoded]:
            events = list(map(self.events.__getitem__, missing))
            pairs: list[bytes | None] = [None] * len(missing)
            if previous:
                pairs = list(map(self._find_previous, missing))
            encoded.update(zip(missing, event_fields(events, pairs), strict=True))
        return list(map(encoded.__getitem__, positions))

    def pre_encode(
        self, positions: Sequence[int], spec: Spec, step_events: int
    ) -> Steps[None]:
        """Warm the encoding cache in steps, if there are many events."""
        for end in range(step_events, len(positions), step_events):
            self.encode(positions[end - step_events : end], previous=spec.previous)
            yield

    def _find_previous(self, position: int) -> bytes | None:
        event = self.events[position]
        if event.revision <= self.floor:
            return None
        if event.prev is not None:
            return event.prev
        if not event.deleted:
            created = kv_pb2.KeyValue.FromString(event.kv).create_revision
            if created == event.revision:
                return None
        self._before = self._before or _predecessors(self.events)
        if (before := self._before[position]) >= 0:
            earlier = self.events[before]
            return None if earlier.deleted else earlier.kv
        try:
            return self._store.get(event.key, event.revision - 1)
        except ApiError as exc:
            if exc != errors.COMPACTED:
                raise
            return None

    def pieces(
        self,
        positions: Sequence[int],
        spec: Spec,
        *,
        merged_bytes_max: int,
        fragment_bytes: int,
    ) -> list[Piece]:
        """Encode the events at ``positions`` as responses.

        A piece has one revision, or as many as fit into ``merged_bytes_max``. If the
        spec allows it, a revision of ``fragment_bytes`` or more is split further.
        """
        fields = self.encode(positions, previous=spec.previous)
        revisions = list(map(self.revisions.__getitem__, positions))
        offsets = list(accumulate(map(len, fields), initial=0))
        # Fragments share one header, which would be ahead of an earlier revision.
        merged_bytes_max = min(merged_bytes_max, fragment_bytes - 1)
        pieces = []
        start = 0
        while start < len(fields):
            end = bisect_right(revisions, revisions[start], start)
            if merged_bytes_max:
                end = max(end, _merged_end(revisions, offsets, start, merged_bytes_max))
            body = b"".join(fields[start:end])
            fragments: tuple[bytes, ...] = ()
            if len(body) >= fragment_bytes and spec.fragment and end > start + 1:
                fragments = _fragments(fields[start:end], fragment_bytes)
            pieces.append(Piece(revisions[start], revisions[end - 1], body, fragments))
            start = end
        return pieces


def _merged_end(
    revisions: list[int], offsets: list[int], start: int, bytes_max: int
) -> int:
    """Return where the whole revisions end that fit, from event ``start`` on."""
    end = bisect_right(offsets, offsets[start] + bytes_max, start) - 1
    if end < len(revisions):
        return bisect_left(revisions, revisions[end], start)
    return end


def _predecessors(events: Sequence[Event]) -> list[int]:
    """For each event, find its key's last event in an earlier revision, or -1."""
    newest: dict[bytes, int] = {}
    before: list[int] = []
    for position, event in enumerate(events):
        last = newest.get(event.key, -1)
        same_revision = last >= 0 and events[last].revision == event.revision
        before.append(before[last] if same_revision else last)
        newest[event.key] = position
    return before


def _fragments(fields: Sequence[bytes], fragment_bytes: int) -> tuple[bytes, ...]:
    """Split into messages below ``fragment_bytes``, unless a single event is larger."""
    fragments = []
    start = 0
    size = 0
    for number, field in enumerate(fields):
        if number > start and size + len(field) >= fragment_bytes:
            fragments.append(b"".join(fields[start:number]))
            start = number
            size = 0
        size += len(field)
    fragments.append(b"".join(fields[start:]))
    return tuple(fragments)
