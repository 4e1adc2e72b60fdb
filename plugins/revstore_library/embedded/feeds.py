"""Streaming operations: watches and lease renewals.

Feed state is owned by the store's thread; callers post feed methods as jobs. An
abandoned feed is closed on that thread, so an interrupted caller leaks nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from weakref import ref

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.rows import decode_pair
from revstore_library.store.known_leases import ENDED, KEY_DELETED, Claim
from revstore_library.store.values import (
    WatchBatch,
    WatchCanceled,
    cancel_reason,
    decode_event,
    gone_back,
)
from revstore_library.store.watch_cursor import WatchItem
from revstore_member.replica.replica import Replica
from revstore_member.state.watch.stream import WatchStream

QUEUE_MAX = 1_000
"""Responses to buffer for a slow reader. Beyond this, it catches up from history."""
QUEUE_BYTES_MAX = 4 << 20
"""The buffer's size limit, since a single catch-up response can be up to 1 MB."""
CLAIM_CHECK_S = 0.25
"""A claim's key is read this often. A watcher for it would slow down every write."""


Response = tuple[int, bytes]
"""A response's header revision and serialized body."""
Rows = tuple[list[bytes], bool]
"""A chunk of rows, and whether more may follow."""


class WatchFeed:
    """Buffers the responses for one watch.

    Responses are kept until the caller requests later ones, so an interrupted caller
    gets them again.
    """

    def __init__(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> None:
        self._request = request
        self._seen = seen
        self.start_revision = 0
        """The store's revision at ``open``."""
        self._stream: WatchStream | None = None
        self._responses: deque[Response] = deque()
        self._bytes = 0
        self._acknowledged = 0
        """Number of responses that the caller has received."""
        self._reader: Promise | None = None
        self.owner: ref[object] | None = None
        """The watcher; the watch ends when it is garbage collected."""

    def open(self, replica: Replica, promise: Promise) -> None:
        stream = WatchStream(replica.hub, self)
        stream.create(self._request)
        self._stream = stream
        self.start_revision = replica.store.revision
        if self.start_revision < self._seen:
            # With another consensus, this member may merely lag.
            replica.read(partial(self._check_position, replica, stream))
        promise.resolve(None)

    def _check_position(
        self, replica: Replica, stream: WatchStream, error: ApiError | None
    ) -> None:
        """Cancel the watch if a linearizable read is below its position."""
        revision = replica.store.revision
        if stream.closed or replica.stopped or revision >= self._seen:
            return
        if error is not None:
            check = partial(self._check_position, replica, stream)
            replica.schedule(partial(replica.read, check), replica.settings.heartbeat_s)
            return
        stream.close()
        response = rpc_pb2.WatchResponse(
            canceled=True,
            cancel_reason=f"{gone_back(self._seen, revision)}",
            compact_revision=revision,
        )
        self.send(revision, response.SerializeToString())

    def read(self, taken: int, wait: bool, _replica: Replica, promise: Promise) -> None:
        """Resolve ``promise`` with the responses after the first ``taken``.

        If there are none, wait for one, or resolve with None if ``wait`` is False.
        """
        was_full = self.full
        while self._acknowledged < taken:
            self._acknowledged += 1
            self._bytes -= len(self._responses.popleft()[1])
        if was_full and not self.full and self._stream is not None:
            self._stream.on_writable()
        self._reader = promise
        self._deliver()
        if not wait:
            promise.resolve(None)

    def _deliver(self) -> None:
        reader = self._reader
        if reader is not None and self._responses:
            self._reader = None
            reader.resolve(tuple(self._responses))

    @property
    def full(self) -> bool:
        """True if the sender should pause. Further responses are still accepted."""
        return len(self._responses) >= QUEUE_MAX or self._bytes >= QUEUE_BYTES_MAX

    def send(self, header_revision: int, body: bytes) -> None:
        """See ``WatchSink``."""
        self._responses.append((header_revision, body))
        self._bytes += len(body)
        self._deliver()

    def writable(self) -> bool:
        """See ``WatchSink``."""
        return not self.full

    def request_progress(self) -> None:
        if self._stream is not None:
            self._stream.progress()

    def close(self) -> None:
        """Close the watch; a waiting caller gets an empty result."""
        if self._stream is not None:
            self._stream.close()
        if self._reader is not None:
            self._reader.resolve(())


def decode_responses(responses: Sequence[Response], from_now: bool) -> list[WatchItem]:
    """Convert watch responses to the items that a watcher yields."""
    items: list[WatchItem] = []
    for revision, body in responses:
        response = rpc_pb2.WatchResponse.FromString(body)
        events = tuple(map(decode_event, response.events))
        if events:
            items.append(WatchBatch(events[-1].revision, events))
        elif response.canceled:
            reason = cancel_reason(response)
            items.append(WatchCanceled(reason, response.compact_revision))
        elif response.created:
            items.append(revision if from_now else 0)
        else:
            items.append(WatchBatch(revision, ()))
    return items


class RenewalFeed:
    """Renews one lease three times per TTL."""

    def __init__(self, lease_id: int, alive_at: float) -> None:
        self._lease_id = lease_id
        self._waiting: list[Promise] = []
        self._stopped = False
        self.alive_at = alive_at
        self.loss = ""

    def open(self, replica: Replica, promise: Promise) -> None:
        """Start renewing."""
        self._renew(replica)
        promise.resolve(None)

    def _renew(self, replica: Replica) -> None:
        if self._stopped or replica.stopped:
            return
        now = replica.clock.now()
        if ttl_s := replica.lessor.renew(self._lease_id):
            self.alive_at = now
            replica.schedule(partial(self._renew, replica), ttl_s / 3)
        else:
            self._lose(ENDED)

    def guard(self, claim: Claim, replica: Replica, promise: Promise) -> None:
        """Start checking the claim's key."""
        replica.schedule(partial(self._check, claim, replica), CLAIM_CHECK_S)
        promise.resolve(None)

    def _check(self, claim: Claim, replica: Replica) -> None:
        if self._stopped or replica.stopped:
            return
        row = replica.store.get(claim.key)
        if claim.matches(None if row is None else decode_pair(row)):
            replica.schedule(partial(self._check, claim, replica), CLAIM_CHECK_S)
        else:
            self._lose(KEY_DELETED)

    def _lose(self, reason: str) -> None:
        self.loss = reason
        self.close()

    def wait(self, _replica: Replica, promise: Promise) -> None:
        """Resolve ``promise`` when the lease is lost or released."""
        self._waiting.append(promise)
        if self._stopped:
            self.close()

    def close(self) -> None:
        """Stop renewing."""
        self._stopped = True
        for promise in self._waiting:
            promise.resolve(None)
