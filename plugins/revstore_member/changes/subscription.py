"""A watcher of all keys, whose responses a listener's thread takes from a bounded queue.

While the queue is full, the hub only remembers the watcher's revision. It later reads
the rest from the history, or cancels the watcher if that has been compacted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from revstore.common.gil import paced, pause_if_due
from revstore.common.native import SimpleQueue
from revstore.interfaces.changes import Change
from revstore.proto import kv_pb2
from revstore.proto.rpc_pb2 import WatchCreateRequest, WatchResponse
from revstore_member.state.watch.encode import CREATED, FRAGMENT
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.stream import WatchStream

FIRST_KEY = b"\0"
"""The empty key only marks a revision that has no changes."""
QUEUE_BYTES_MAX = 8 << 20
RESPONSE_OVERHEAD_BYTES = 150
BATCH_BYTES = 1 << 20
"""No further revision is added to a batch of this size."""

Submit = Callable[[Callable[[], None]], None]
"""Runs a function on the member's thread, without waiting for it."""


def make_change(pair: kv_pb2.KeyValue, revision: int, *, is_deleted: bool) -> Change:
    if is_deleted:
        return Change(revision, pair.key, None)
    return Change(
        revision, pair.key, pair.value, pair.create_revision, pair.version, pair.lease
    )


def _of_event(event: kv_pb2.Event) -> Change:
    pair = event.kv
    is_deleted = event.type == kv_pb2.Event.DELETE
    return make_change(pair, pair.mod_revision, is_deleted=is_deleted)


class Changes:
    """The changes in some watch responses, which stay encoded until they are needed."""

    def __init__(self, bodies: list[bytes]) -> None:
        self._bodies = bodies

    def __iter__(self) -> Iterator[Change]:
        for body in self._bodies:
            pause_if_due()
            yield from map(_of_event, paced(WatchResponse.FromString(body).events))

    def last(self) -> Change:
        return _of_event(WatchResponse.FromString(self._bodies[-1]).events[-1])


class _Response(NamedTuple):
    body: bytes
    size: int


class Subscription:
    """Only ``take`` runs on the listener's thread, and all else on the member's."""

    def __init__(self, hub: WatchHub, first_revision: int, submit: Submit) -> None:
        self._submit = submit
        self._responses: SimpleQueue[_Response | None] = SimpleQueue()
        """None follows the last one."""
        self._queued_bytes = 0
        self._taken_bytes = 0
        """The part of ``_queued_bytes`` that the listener's thread has yet to release."""
        self._has_ended = False
        self._stream: WatchStream | None = WatchStream(hub, self)
        self._stream.create(
            WatchCreateRequest(
                key=FIRST_KEY,
                range_end=b"\0",
                start_revision=first_revision,
                fragment=True,
            )
        )

    def send(self, header_revision: int, body: bytes) -> None:
        """See ``WatchSink``."""
        if not header_revision:
            self._responses.put(None)  # A compaction has canceled the watcher.
        elif body != CREATED:
            size = len(body) + RESPONSE_OVERHEAD_BYTES
            self._queued_bytes += size
            self._responses.put(_Response(body, size))

    def writable(self) -> bool:
        """See ``WatchSink``."""
        return self._queued_bytes < QUEUE_BYTES_MAX

    def close(self) -> None:
        """Cancel the watcher. The queued changes can still be taken."""
        if self._stream is not None:
            self._stream.close()
        self.abandon()

    def abandon(self) -> None:
        """Like ``close``, for a member that has stopped: its hub must be left alone."""
        self._stream = None
        self._responses.put(None)

    def _release(self, size: int) -> None:
        self._queued_bytes -= size
        if self._stream is not None:
            self._stream.on_writable()

    def take(self) -> Changes | None:
        """Wait for the next whole revisions; return None once there will be no more."""
        bodies: list[bytes] = []
        size = 0
        while not self._has_ended:
            response = self._responses.get()
            if response is None:
                # The hub sends all fragments of a revision at once, so none is missing.
                self._has_ended = True
                break
            bodies.append(response.body)
            size += response.size
            is_whole = not response.body.startswith(FRAGMENT)
            if is_whole and (size >= BATCH_BYTES or self._responses.empty()):
                break
        self._taken_bytes += size
        # Waking the member for every batch would cost more than the batch.
        if self._taken_bytes >= QUEUE_BYTES_MAX // 4:
            self._submit(partial(self._release, self._taken_bytes))
            self._taken_bytes = 0
        return Changes(bodies) if bodies else None
