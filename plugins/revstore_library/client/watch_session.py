"""Multiplexes watches over one stream and resumes them after a disconnect (sans-I/O).

After a disconnect, each watch is recreated from its first undelivered revision and any
older events are dropped, so every event is delivered exactly once.

That holds only while the store has the history that the watch has seen. Another cluster
ID proves that it has not. A lower revision only raises a doubt, because a member may
lag, and a linearizable read settles it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any

from revstore.errors import RevstoreError
from revstore.proto import kv_pb2, rpc_pb2
from revstore_library.client.retry import TOKEN_ERRORS
from revstore_library.store.values import (
    WatchBatch,
    WatchCanceled,
    cancel_reason,
    decode_event,
    gone_back,
)
from revstore_library.store.watch_cursor import WatchItem

NO_WATCH_ID = -1
"""The watch ID used when a create request is rejected, and for stream-wide progress."""
QUEUE_EVENTS_MAX = 10_000
QUEUE_BYTES_MAX = 16 << 20
"""Limits on a slow reader's queue. If either is exceeded, the watch is cancelled on
the server and recreated once the queue is half empty."""
EVENT_OVERHEAD_BYTES = 200
QUEUE_POSITIONS_MAX = 16
"""Progress that only moves a reader's position is dropped if this many items wait."""


@dataclass(eq=False, slots=True)
class ClientWatch:
    """A watch, and the items queued for its reader."""

    request: rpc_pb2.WatchCreateRequest
    wake_reader: Callable[[], None]
    seen: int = 0
    """A revision that the store has had, up to which the reader relies on its history.
    Unlike ``next_revision``, it is never in the future."""
    next_revision: int = 0
    """The first undelivered revision, or 0 if it is not known yet."""
    start_revision: int = 0
    """The member's revision when it first created the watch."""
    cluster_id: int = 0
    """0 until a response has had one; a proxy may leave it out."""
    resumes: bool = True
    """If false, it ends with the stream on which it was created."""
    server_id: int | None = None
    """Set while the watch is active on the current stream."""
    created: bool = False
    suspended: bool = False
    awaits_progress: bool = False
    shows_progress: bool = False
    """True while a notification may be the answer to a reader's request."""
    error: RevstoreError | None = None
    fragments: list[kv_pb2.Event] = field(default_factory=list)
    items: deque[WatchItem] = field(default_factory=deque)
    acknowledged: int = 0
    queued_events: int = 0
    queued_bytes: int = 0

    def update_queue_size(self, item: WatchItem, sign: int) -> None:
        if isinstance(item, WatchBatch):
            self.queued_events += sign * len(item.events)
            self.queued_bytes += sign * sum(
                len(event.kv.key) + len(event.kv.value) + EVENT_OVERHEAD_BYTES
                for event in item.events
            )

    def queue_exceeds(self, fraction: float) -> bool:
        return (
            self.queued_events > QUEUE_EVENTS_MAX * fraction
            or self.queued_bytes > QUEUE_BYTES_MAX * fraction
        )


class WatchSession:
    def __init__(self, has_credentials: bool = False) -> None:
        self._has_credentials = has_credentials
        self.watches: dict[ClientWatch, None] = {}
        self.doubted: dict[ClientWatch, None] = {}
        """The watches that need ``handle_read``."""
        self._active: dict[int, ClientWatch] = {}
        self._creating: deque[ClientWatch] = deque()
        """The server responds to create requests in the order they were sent."""
        self._sink: Callable[[rpc_pb2.WatchRequest], None] | None = None

    def add(self, watch: ClientWatch) -> None:
        watch.next_revision = watch.request.start_revision
        self.watches[watch] = None
        self._create(watch)

    def remove(self, watch: ClientWatch) -> None:
        self.watches.pop(watch, None)
        self.doubted.pop(watch, None)
        self._cancel(watch)

    def fail(self, watch: ClientWatch, error: RevstoreError) -> None:
        """Terminate a watch locally; its queued items can still be read."""
        del self.watches[watch]
        self.doubted.pop(watch, None)
        self._deactivate(watch)
        watch.error = error
        if isinstance(error, WatchCanceled):
            watch.items.append(error)
        watch.wake_reader()

    def acknowledge(self, watch: ClientWatch, total: int) -> None:
        """Discard consumed items; ``total`` is how many the reader has read so far."""
        while watch.acknowledged < total:
            watch.acknowledged += 1
            watch.update_queue_size(watch.items.popleft(), -1)
        if watch.suspended and not watch.queue_exceeds(0.5) and watch in self.watches:
            watch.suspended = False
            self._create(watch)

    def suspend(self, watch: ClientWatch) -> None:
        """Cancel an active watch on the server until its reader catches up."""
        if watch.server_id is not None:
            watch.suspended = True
            self._cancel(watch)

    def request_progress(self) -> None:
        for watch in self.watches:
            watch.awaits_progress = watch.shows_progress = True
        self._send(progress_request=rpc_pb2.WatchProgressRequest())

    def advance_quiet_watches(self) -> None:
        """Request progress, without notifying the readers.

        A watch resumes where it last heard from the store, which a compaction may pass.
        """
        for watch in self.watches:
            watch.shows_progress = watch.awaits_progress
        if self._active:
            self._send(progress_request=rpc_pb2.WatchProgressRequest())

    def handle_connect(self, sink: Callable[[rpc_pb2.WatchRequest], None]) -> None:
        """Recreate the watches on a new stream, whose requests go to ``sink``."""
        self._sink = sink
        for watch in self.watches:
            if watch.suspended:
                # By the time that it resumes, a restored store may have passed it.
                self.doubted[watch] = None
            else:
                self._create(watch)

    def handle_disconnect(self) -> None:
        self._sink = None
        self._creating.clear()
        for watch in tuple(self.watches):
            self._deactivate(watch)
            if watch.created and not watch.resumes:
                self.fail(watch, WatchCanceled("the connection was lost"))

    def handle_response(self, response: rpc_pb2.WatchResponse) -> bool:
        """Handle a response; return True if a watch was created or advanced.

        Raises ApiError if the stream has to be reopened with a new token.
        """
        if response.created:
            return bool(self._creating) and self._handle_created(response)
        header = response.header
        if response.watch_id == NO_WATCH_ID and not response.canceled:
            active = tuple(self._active.values())
            return sum(self._handle_progress(watch, header) for watch in active) > 0
        if (watch := self._active.get(response.watch_id)) is None:
            return False
        if response.canceled:
            if response.compact_revision:
                # Until then, etcd counts it as lagging, and reports no progress.
                self._cancel(watch)
            self._handle_canceled(watch, response)
            return False
        if not response.events and not response.fragment:
            return self._handle_progress(watch, header)
        watch.fragments.extend(response.events)
        return not response.fragment and self._deliver_events(watch)

    def handle_read(
        self, positions: Mapping[ClientWatch, int], header: rpc_pb2.ResponseHeader
    ) -> None:
        """Settle doubts by a linearizable read.

        ``positions`` has each watch's ``seen`` from before the read was sent, because
        later events may well be newer than the read.
        """
        for watch, seen in positions.items():
            if watch in self.watches and self._check_cluster(watch, header):
                self.doubted.pop(watch, None)
                if header.revision < seen:
                    self._end(watch, gone_back(seen, header.revision))

    def handle_gone_back(self, revision: int) -> None:
        """End the watches that have seen more than the store has now."""
        for watch in tuple(self.watches):
            if revision < watch.seen:
                self._end(watch, gone_back(watch.seen, revision))

    def _check_cluster(
        self, watch: ClientWatch, header: rpc_pb2.ResponseHeader
    ) -> bool:
        """End the watch and return False if the response is another cluster's."""
        watch.cluster_id = watch.cluster_id or header.cluster_id
        if header.cluster_id in (0, watch.cluster_id):
            return True
        reason = (
            f"the store is another one: its cluster ID has changed from "
            f"{watch.cluster_id:x} to {header.cluster_id:x}; read the keys again"
        )
        self._end(watch, WatchCanceled(reason, compact_revision=header.revision or 1))
        return False

    def _check_store(self, watch: ClientWatch, header: rpc_pb2.ResponseHeader) -> bool:
        """Like ``_check_cluster``, and note a doubt if the member is behind."""
        if header.revision < watch.seen:
            self.doubted[watch] = None
        return self._check_cluster(watch, header)

    def _end(self, watch: ClientWatch, error: WatchCanceled) -> None:
        self._cancel(watch)
        self.fail(watch, error)

    def _handle_created(self, response: rpc_pb2.WatchResponse) -> bool:
        watch = self._creating.popleft()
        if response.canceled or response.watch_id == NO_WATCH_ID:
            if watch in self.watches:
                self._handle_canceled(watch, response)
            return False
        watch.server_id = response.watch_id
        self._active[response.watch_id] = watch
        if watch not in self.watches:
            self._cancel(watch)
            return False
        if not self._check_store(watch, response.header):
            return False
        if not watch.created:
            watch.created = True
            watch.start_revision = response.header.revision
            # Pin the start revision, so that a reconnect does not skip any events.
            watch.next_revision = watch.next_revision or response.header.revision + 1
            start = watch.next_revision - 1
            watch.seen = max(watch.seen, min(start, watch.start_revision))
            self._deliver(watch, start)
        elif watch.awaits_progress:
            # The request has ended with the watch's previous stream or watcher.
            self._send(progress_request=rpc_pb2.WatchProgressRequest())
        return True

    def _handle_canceled(
        self, watch: ClientWatch, response: rpc_pb2.WatchResponse
    ) -> None:
        reason = cancel_reason(response)
        for error in TOKEN_ERRORS:
            if self._has_credentials and error.message in reason:
                raise error.fresh()
        self.fail(watch, WatchCanceled(reason, response.compact_revision))

    def _handle_progress(
        self, watch: ClientWatch, header: rpc_pb2.ResponseHeader
    ) -> bool:
        if watch.fragments or not self._check_store(watch, header):
            return False
        revision = header.revision
        has_advanced = revision >= watch.next_revision
        watch.awaits_progress = False
        watch.seen = max(watch.seen, revision)
        watch.next_revision = max(watch.next_revision, revision + 1)
        if watch.shows_progress or watch.request.progress_notify:
            self._deliver(watch, WatchBatch(revision, ()))
        elif has_advanced and len(watch.items) < QUEUE_POSITIONS_MAX:
            self._deliver(watch, revision)
        return True

    def _deliver_events(self, watch: ClientWatch) -> bool:
        first = watch.next_revision
        fragments, watch.fragments = watch.fragments, []
        events = tuple(
            decode_event(event) for event in fragments if event.kv.mod_revision >= first
        )
        if events:
            # Don't advance to the header revision: older events may still be coming.
            watch.seen = last = events[-1].revision
            watch.next_revision = last + 1
            self._deliver(watch, WatchBatch(last, events))
        return bool(events)

    def _deliver(self, watch: ClientWatch, item: WatchItem) -> None:
        watch.items.append(item)
        watch.update_queue_size(item, 1)
        if watch.queue_exceeds(1):
            self.suspend(watch)
        watch.wake_reader()

    def _create(self, watch: ClientWatch) -> None:
        if self._sink is not None:
            request = deepcopy(watch.request)
            request.start_revision, request.fragment = watch.next_revision, True
            self._creating.append(watch)
            self._send(create_request=request)

    def _cancel(self, watch: ClientWatch) -> None:
        if watch.server_id is not None:
            request = rpc_pb2.WatchCancelRequest(watch_id=watch.server_id)
            self._send(cancel_request=request)
            self._deactivate(watch)

    def _deactivate(self, watch: ClientWatch) -> None:
        if watch.server_id is not None:
            self._active.pop(watch.server_id, None)
        watch.server_id = None
        watch.fragments.clear()

    def _send(self, **request: Any) -> None:
        if self._sink is not None:
            self._sink(rpc_pb2.WatchRequest(**request))
