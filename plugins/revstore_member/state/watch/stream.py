"""A client's watch stream.

Create and cancel acknowledgments are sent even if the sink is full, so the caller must
throttle requests. Events and progress notifications wait until the sink is writable.
"""

from __future__ import annotations

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_member.state.watch import encode
from revstore_member.state.watch.encode import CANCELED, CREATED, NO_WATCH_ID, id_field
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.watcher import (
    DELETES,
    PUTS,
    Spec,
    StreamState,
    Watcher,
    WatchSink,
)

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


class WatchStream(StreamState):
    """Handles one stream's requests. Invalid ones get a response, not an exception."""

    __slots__ = ("_hub", "_next_id", "_send", "_writable")

    def __init__(self, hub: WatchHub, sink: WatchSink) -> None:
        """Open a stream. The caller must close it."""
        super().__init__(sink, hub.draw_notify_period())
        self._hub = hub
        self._next_id = 0
        # Bound once, so that a watcher is one object for the garbage collector.
        self._send = sink.send
        self._writable = sink.writable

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
        self.sink.send(hub.store.revision, watcher.prefix + CREATED)
        if 0 < start < hub.store.compact_revision or hub.store.skips.end_of(start):
            self.send_compacted(watcher, encode.compacted_fields(hub.store, start))
            return None
        hub.start(watcher, start)
        return watch_id

    def reject(self, reason: str) -> None:
        """Reject a create request with a created-and-canceled response for ID -1."""
        if not self.closed:
            body = id_field(NO_WATCH_ID) + CREATED + CANCELED
            self.sink.send(self._hub.store.revision, body + encode.reason_field(reason))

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
        self.sink.send(self._hub.store.revision, body)

    def progress(self) -> None:
        """Report progress once all watchers have caught up. Requests are coalesced."""
        if not self.closed:
            self._hub.request_progress(self)

    def on_writable(self) -> None:
        if not self.closed:
            self._hub.unblock(self)

    def close(self) -> None:
        """Cancel all watchers without a response; in steps, if there are many."""
        if self.closed:
            return
        self.closed = True
        self._hub.forget(self)
