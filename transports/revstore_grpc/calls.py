"""Server-side call objects.

Invariants:

1. Everything runs on the connection's event loop (T-06), so there are no locks.
2. A unary call that completes immediately needs no table entry or timer.
3. A stream's input is paused while its output is over the limit, so a client that sends
   requests without reading the responses cannot exhaust memory.
4. That limit drops when the server's total backlog is high, so many stalled streams can
   neither exhaust memory nor starve the rest.
5. A batch is either answered as a whole or split. Cancellation and deadlines only deal
   with single calls, so they split the batch first.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING

import msgspec

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Call, CallBatch, OnRoom
from revstore_grpc.limits import (
    BURST_BYTES_MAX,
    BURST_MESSAGE_BYTES_MAX,
    UNREAD_MESSAGE_BYTES_MAX,
)
from revstore_http2.codes import MESSAGE_PREFIX_BYTES
from revstore_http2.events import Request, RequestHead
from revstore_http2.responses import COPIED_BYTES_MAX
from revstore_net.response_room import Claim
from revstore_net.server import NULL_HANDLER, ServerStream
from revstore_net.unread_responses import (
    SMALL_MESSAGE_BYTES,
    STREAM_QUEUE_BYTES_FLOOR,
    TOO_SLOW,
)

if TYPE_CHECKING:
    from revstore_grpc.server import ServerLink


class _AbstractStructMeta(msgspec.StructMeta, ABCMeta):
    """Lets a Struct, which is constructed in C, implement an abstract class."""


class UnaryCall(msgspec.Struct, Call, eq=False, metaclass=_AbstractStructMeta):
    """A unary call; ``done`` is set once it completes or is cancelled."""

    link: ServerLink
    id: int
    _head: RequestHead
    _cancelled: bool = False
    done: bool = False
    size: int = 0
    """Request size, if it counts toward the memory limit."""
    expires: float = inf
    """Event loop time at which the call expires."""
    _claim: Claim | None = None

    def metadata(self) -> Mapping[str, str]:
        link = self.link
        return (
            link.call_metadata(self._head) if link.client_name else self._head.metadata
        )

    def peer(self) -> str:
        return self.link.peer_name

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        link = self.link
        is_large = len(message) > SMALL_MESSAGE_BYTES or self._claim is not None
        if is_large and not self._make_room(len(message)):
            self.fail(TOO_SLOW)
            return
        self.done = True
        self._head.route.counts.succeeded += 1
        link.calls.pop(self.id, None)
        if self.size:
            link.release_request(self.size)
        link.connection.reply_all((self.id,), (message,))
        if is_large and link.connection.queued_bytes:
            link.on_backlog(link.connection.queued_bytes)
        if not link.flush_scheduled:
            link.server.schedule_replies(link)

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        if self.done:
            return False
        link = self.link
        if self._claim is None:
            room = link.server.backlog.room
            self._claim = Claim(room, link, link.requests, self.size)
        if self._claim.request(size, on_room):
            return True
        link.update_intake()
        return False

    def count_request(self, size: int) -> None:
        """Count the request toward the memory limit, until the call is done."""
        self.size = size
        self.link.requests.add(size)
        if self._claim is not None:
            self._claim.count_request(size)
            self.link.update_intake()

    def _make_room(self, size: int) -> bool:
        connection = self.link.connection
        if not self.link.server.backlog.maybe_accept(size, self._claim):
            return False
        if size > COPIED_BYTES_MAX or connection.queued_bytes:
            connection.exempt_reply(self.id, size)
        return True

    def fail(self, error: ApiError) -> None:
        if not self.done:
            self._unregister(error.code)
            self.link.connection.fail(self.id, error.code, error.message)
            self.link.schedule_flush()

    def cancelled(self) -> bool:
        return self._cancelled

    def cancel(self, error: ApiError | None = None) -> None:
        """Cancel the call, and send ``error`` to the client if given."""
        if self.done:
            return
        self._cancelled = True
        if error is None:
            self._unregister(Code.CANCELLED)
        else:
            self.fail(error)

    def _unregister(self, code: int) -> None:
        self.done = True
        self._head.route.counts.fail(code)
        if self._claim is not None:
            self._claim.release()
        self.link.calls.pop(self.id, None)
        if self.size:
            self.link.release_request(self.size)


class UnaryBatch(msgspec.Struct, CallBatch, eq=False, metaclass=_AbstractStructMeta):
    """Adjacent unary calls with the same headers, tracked as one object."""

    link: ServerLink
    requests: list[Request]
    _received_at: float
    done: bool = False
    """True once the batch has been answered or split."""
    size: int = 0
    """Size of the requests, if they count toward the memory limit."""
    _calls: list[UnaryCall] | None = None

    def metadata(self) -> Mapping[str, str]:
        return self.link.call_metadata(self.requests[0].head)

    def peer(self, index: int) -> str:
        return self.link.peer_name

    def reply(self, messages: Sequence[bytes]) -> None:
        if self.done or max(map(len, messages)) > SMALL_MESSAGE_BYTES:
            for call, message in zip(self.split(), messages, strict=True):
                call.reply(message)
            return
        link, requests = self.link, self.requests
        link.connection.reply_all([r.stream_id for r in requests], messages)
        self.done = True
        link.batches.pop(self, None)
        if self.size:
            link.release_request(self.size)
        requests[0].head.route.counts.succeeded += len(requests)
        if not link.flush_scheduled:
            link.server.schedule_replies(link)

    def split(self) -> list[UnaryCall]:
        if self._calls is None:
            link, answered, self.done = self.link, self.done, True
            link.batches.pop(self, None)
            self._calls = [
                UnaryCall(link, r.stream_id, r.head, done=answered)
                for r in self.requests
            ]
            for call, request in zip(self._calls, self.requests, strict=True):
                link.track(call, request, self._received_at)
            # Last, so that reading does not resume in between.
            if self.size and not answered:
                link.release_request(self.size)
        return self._calls


class GrpcStream(ServerStream):
    """A streaming call."""

    def __init__(self, link: ServerLink, stream_id: int, head: RequestHead) -> None:
        super().__init__(link.server.backlog)
        self.link = link
        self.id = stream_id
        self.expires = inf
        self._head = head
        self._congested = False
        self._paused = False
        self._unread: list[bytes] = []
        """Small messages that were already decoded when the input was paused."""
        self._queued = 0
        """An upper bound on the queued bytes, as of the last send."""
        self._burst: list[bytes] | None = None
        """The small messages after the first since the last flush. They are sent in
        shared frames, which costs both sides much less. None if nothing was sent."""
        self._burst_bytes = 0

    def metadata(self) -> Mapping[str, str]:
        link, head = self.link, self._head
        return link.call_metadata(head) if link.client_name else head.metadata

    def peer(self) -> str:
        return self.link.peer_name

    def send(self, message: bytes) -> None:
        if self.done:
            return
        if self._claim is not None:
            self._end_claim(len(message))
        link, burst = self.link, self._burst
        if burst is None:
            self._burst = []
            link.senders.append(self)
            if not link.flush_scheduled:
                link.schedule_flush()
        elif len(message) <= BURST_MESSAGE_BYTES_MAX:
            size = len(message) + MESSAGE_PREFIX_BYTES
            if self._burst_bytes + size <= BURST_BYTES_MAX:
                burst.append(message)
                self._burst_bytes += size
            else:
                # A burst that fits into one frame does not pass through the queue.
                self._send_burst()
                self._burst = [message]
                self._burst_bytes = size
            return
        else:
            self._send_burst()
        self._queued = link.connection.send(self.id, message)
        if self._queued > 0:
            link.on_backlog(link.connection.queued_bytes)

    def _make_claim(self) -> Claim:
        return Claim(self._backlog.room, self.link)

    def _send_burst(self) -> None:
        if self._burst:
            link, burst, self._burst, self._burst_bytes = self.link, self._burst, [], 0
            self._queued = link.connection.send_all(self.id, burst)
            if self._queued > 0:
                link.on_backlog(link.connection.queued_bytes)

    def end_burst(self) -> None:
        """Pass on the messages that were held back; called before each flush."""
        if self._burst:
            self._send_burst()
        self._burst = None

    def writable(self) -> bool:
        if self._queued < STREAM_QUEUE_BYTES_FLOOR or self.done:
            return True
        link = self.link
        queued = self._queued = link.connection.queue_size(self.id)
        if link.server.backlog.is_writable(queued):
            return True
        self._congested = True
        return False

    # Called by the connection.

    def on_message(self, message: bytes) -> None:
        if self.done:
            return
        if self._paused:
            # One read can contain thousands of small requests with large responses.
            self._unread.append(message)
            if len(message) > UNREAD_MESSAGE_BYTES_MAX:
                self._deliver_unread(force=True)
            return
        try:
            self.handler.on_message(message)
        except Exception:
            self.handler_failed("on_message")
        if self._queued and not self.writable():
            self._paused = True
            self.link.connection.hold(self.id)

    def _deliver_unread(self, *, force: bool) -> None:
        count = 0
        for message in self._unread:
            if self.done or not (force or self.writable()):
                break
            self.notify("on_message", message)
            count += 1
        del self._unread[:count]

    def on_half_close(self) -> None:
        # The connection repeats this event when a paused stream resumes.
        if not self._paused:
            try:
                self.handler.on_half_close()
            except Exception:
                self.handler_failed("on_half_close")

    def on_writable(self) -> None:
        if self.done:
            return
        self._queued = self.link.connection.queue_size(self.id)
        if self._congested:
            self._congested = False
            self.notify("on_writable")
        self._deliver_unread(force=False)
        if self._paused and not self.done and self.writable():
            self._paused = False
            self.link.dispatch(self.link.connection.release(self.id))

    def cancel(self, error: ApiError | None = None) -> None:
        """Cancel the stream, and send ``error`` to the client if given."""
        if self.done:
            return
        self._cancelled = self.done = True
        if self._claim is not None:
            self._end_claim()
        self.link.streams.pop(self.id, None)
        if error is None:
            self._head.route.counts.fail(Code.CANCELLED)
        else:
            self._send_status(error)
        self.notify("on_cancel")
        self.handler = NULL_HANDLER

    def _end(self, error: ApiError | None) -> None:
        if not self.done:
            self.done = True
            if self._claim is not None:
                self._end_claim()
            self.link.streams.pop(self.id, None)
            self.handler = NULL_HANDLER  # Break the reference cycle.
            self._send_status(error)

    def _send_status(self, error: ApiError | None) -> None:
        if self._burst:
            self._send_burst()
        if error is None:
            self._head.route.counts.succeeded += 1
            self.link.connection.finish(self.id)
        else:
            self._head.route.counts.fail(error.code)
            self.link.connection.fail(self.id, error.code, error.message)
        if not self.link.flush_scheduled:
            self.link.schedule_flush()
