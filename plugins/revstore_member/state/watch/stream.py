"""A client's watch stream.

Create and cancel acknowledgments are sent even if the sink is full, so the caller must
throttle requests. Events and progress notifications wait until the sink is writable.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_member.state.watch import encode
from revstore_member.state.watch.encode import CANCELED, CREATED, NO_WATCH_ID, id_field
from revstore_member.state.watch.watcher import DELETES, PUTS, Spec, Watcher, WatchSink

if TYPE_CHECKING:
    from revstore_member.state.watch.hub import WatchHub

DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
EMPTY_RANGE = "mvcc: watcher range is empty"

_DROPPED_BY_FILTER = {
    rpc_pb2.WatchCreateRequest.NOPUT: PUTS,
    rpc_pb2.WatchCreateRequest.NODELETE: DELETES,
}


def make_spec(request: rpc_pb2.WatchCreateRequest) -> Spec:
    """Convert a create request; unknown filters have no effect."""
    kinds = PUTS | DELETES
    for number in request.filters:
        kinds &= ~_DROPPED_BY_FILTER.get(number, 0)
    return Spec(
        key=request.key or b"\0",
        end=None if request.range_end == b"\0" else request.range_end,
        kinds=kinds,
        previous=request.prev_kv,
        fragment=request.fragment,
        notify=request.progress_notify,
    )


@dataclass(slots=True, eq=False, repr=False)
class WatchStream:
    """Handles one stream's requests. Invalid ones get a response, not an exception."""

    _hub: WatchHub
    _sink: WatchSink
    notify_period: float
    """Seconds between progress notifications, including this stream's jitter."""
    closed: bool = False
    watchers: dict[int, Watcher] = field(default_factory=dict)
    blocked: dict[Watcher, None] = field(default_factory=dict)
    """Watchers waiting for the sink to become writable."""
    compacted: set[int] = field(default_factory=set)
    """The IDs of watchers that a compaction has canceled, but the client has not."""
    unsynced: int = 0
    """Number of watchers that are not LIVE."""
    _next_id: int = 0
    _send: Callable[[int, bytes], None] = field(init=False)
    _writable: Callable[[], bool] = field(init=False)

    def __post_init__(self) -> None:
        # Bound once, so that a watcher is one object for the garbage collector.
        self._send = self._sink.send
        self._writable = self._sink.writable

    def create(self, request: rpc_pb2.WatchCreateRequest) -> int | None:
        """Start a watcher. Return its ID, or None if it was rejected or canceled."""
        if self.closed:
            return None
        hub = self._hub
        spec = make_spec(request)
        start = request.start_revision
        if start < 0:
            self.reject(errors.COMPACTED.message)
            return None
        if spec.end and spec.end <= spec.key:
            self.reject(EMPTY_RANGE)
            return None
        watch_id = request.watch_id
        if watch_id == 0:
            while self._next_id in self.watchers or self._next_id in self.compacted:
                self._next_id += 1
            watch_id = self._next_id
            self._next_id += 1
        elif watch_id in self.watchers:
            self.reject(DUPLICATE_ID)
            return None
        self.compacted.discard(watch_id)
        prefix = id_field(watch_id)
        watcher = Watcher(watch_id, self, spec, prefix, self._send, self._writable)
        self._sink.send(hub.store.revision, watcher.prefix + CREATED)
        if 0 < start < hub.store.compact_revision or hub.store.skips.end_of(start):
            self.send_compacted(watcher, start)
            return None
        hub.start(watcher, start)
        return watch_id

    def reject(self, reason: str) -> None:
        """Reject a create request with a created-and-canceled response for ID -1."""
        if not self.closed:
            body = id_field(NO_WATCH_ID) + CREATED + CANCELED
            self._sink.send(
                self._hub.store.revision, body + encode.reason_field(reason)
            )

    def cancel(self, watch_id: int, reason: str = "") -> None:
        """Cancel a watcher. Unknown IDs are ignored, as in etcd."""
        watcher = self.watchers.get(watch_id)
        if watcher is not None:
            self._hub.drop(watcher)
        elif watch_id in self.compacted:
            # etcd acknowledges this too, and a client may wait for that to watch again.
            self.compacted.remove(watch_id)
        else:
            return
        body = id_field(watch_id) + CANCELED
        if reason:
            body += encode.reason_field(reason)
        self._sink.send(self._hub.store.revision, body)

    def progress(self) -> None:
        """Report progress once all watchers have caught up. Requests are coalesced."""
        if not self.closed:
            self._hub.request_progress(self)

    def send_progress(self, watch_id: int, revision: int) -> None:
        """Report that all events up to ``revision`` have been sent."""
        if not self.closed:
            self._sink.send(revision, id_field(watch_id))

    def send_compacted(self, watcher: Watcher, needed: int) -> None:
        """Cancel a watcher that needs a compacted or skipped revision."""
        store = self._hub.store
        self.compacted.add(watcher.watch_id)
        # The client resumes at the reported revision, so that must not be a skipped one.
        first = max(needed, store.compact_revision)
        revision = encode.compact_revision_field(store.skips.end_of(first) or first)
        if not self.closed:
            self._sink.send(0, watcher.prefix + CANCELED + revision)

    def writable(self) -> bool:
        return self._sink.writable()

    def on_writable(self) -> None:
        if not self.closed:
            self._hub.unblock(self)

    def close(self) -> None:
        """Cancel all watchers without a response; in steps, if there are many."""
        if self.closed:
            return
        self.closed = True
        self._hub.forget(self)
