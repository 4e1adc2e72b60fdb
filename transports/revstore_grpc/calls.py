"""The call objects that services use.

Invariants:

1. Everything runs on the connection's event loop (T-06), so there are no locks.
2. A unary call that completes immediately has no table entry and no timer.
3. The HTTP/2 connection queues a stream's output, and holds its input while the output
   exceeds its limit. So a client that sends requests without reading the responses
   cannot exhaust memory.
4. The output of all streams of a server together is limited, too. Above that limit,
   only streams with little queued output may queue more. So many streams that are not
   read neither exhaust memory nor block the others.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_grpc.limits import UNREAD_MESSAGE_BYTES_MAX
from revstore_http2.events import RequestHead
from revstore_net.backlog import (
    SMALL_ANSWER_BYTES,
    STREAM_QUEUE_BYTES_FLOOR,
    TOO_SLOW,
)

if TYPE_CHECKING:
    from revstore_grpc.server import ServerLink

_log = logs.get(__name__)

CLIENT_NAME_KEY = ":client-common-name"
"""Metadata name for the common name of a verified client certificate.

Clients cannot send it: HTTP/2 reserves names that start with a colon.
"""

_NOBODY = StreamHandler()


class UnaryCall(Call):
    """A unary call; ``over`` is set once it completes or is cancelled."""

    __slots__ = ("_cancelled", "_head", "expires", "id", "link", "over", "size")

    def __init__(self, link: ServerLink, stream_id: int, head: RequestHead) -> None:
        self.link = link
        self._head = head
        self._cancelled = False
        self.id = stream_id
        self.over = False
        self.size = 0
        """Request size, if it counts toward the memory limit."""
        self.expires = inf
        """Event loop time at which the call expires; unset if it completes at once."""

    def metadata(self) -> Mapping[str, str]:
        link = self.link
        return link.metadata_of(self._head) if link.client_name else self._head.metadata

    def peer(self) -> str:
        return self.link.peer_name

    def reply(self, message: bytes) -> None:
        if self.over:
            return
        link = self.link
        size = len(message)
        if size > SMALL_ANSWER_BYTES and not link.serving.backlog.has_room(size):
            self.fail(TOO_SLOW)
            return
        self.over = True
        self._head.route.counts.succeeded += 1
        link.calls.pop(self.id, None)
        if self.size:
            link.request_ended(self.size)
        link.connection.reply(self.id, message)
        if not link.awake:
            link.wake()

    def fail(self, error: ApiError) -> None:
        if self.over:
            return
        self.over = True
        self._head.route.counts.fail(error.code)
        link = self.link
        link.calls.pop(self.id, None)
        if self.size:
            link.request_ended(self.size)
        link.connection.fail(self.id, error.code, error.message)
        link.wake()

    def cancelled(self) -> bool:
        return self._cancelled

    def cancel(self, error: ApiError | None = None) -> None:
        """End the call for a reason outside the service."""
        if self.over:
            return
        self._cancelled = True
        if error is not None:
            self.fail(error)
        else:
            self.over = True
            self._head.route.counts.fail(Code.CANCELLED)
            self.link.calls.pop(self.id, None)
            if self.size:
                self.link.request_ended(self.size)


class GrpcStream(Stream):
    """A streaming call."""

    __slots__ = (
        "_cancelled",
        "_congested",
        "_head",
        "_held",
        "_queued",
        "_unread",
        "expires",
        "handler",
        "id",
        "link",
        "over",
    )

    def __init__(self, link: ServerLink, stream_id: int, head: RequestHead) -> None:
        self.link = link
        self._head = head
        self._cancelled = False
        self._congested = False
        self._held = False
        """True while the HTTP/2 connection holds the input."""
        self._unread: list[bytes] = []
        """Small messages that the connection had passed on before it was held."""
        self._queued = 0
        """Bytes queued after the last message; an upper limit for the current value."""
        self.id = stream_id
        self.over = False
        """True if the service or the client has ended the stream. Invariant: afterwards
        the handler gets nothing except for at most one ``on_cancel``.
        """
        self.expires = inf
        self.handler = StreamHandler()

    def metadata(self) -> Mapping[str, str]:
        return self.link.metadata_of(self._head)

    def peer(self) -> str:
        return self.link.peer_name

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        if self.over:
            return
        link = self.link
        self._queued = link.connection.send(self.id, message)
        if self._queued > 0:
            link.on_backlog(link.connection.queued_bytes)
        if not link.awake:
            link.wake()

    def send_head(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Send metadata before the first message."""
        if not self.over:
            self.link.connection.send_head(self.id, pairs)
            self.link.wake()

    def finish(self) -> None:
        if not self.over:
            self._head.route.counts.succeeded += 1
            self._forget()
            self.part()
            self.link.connection.finish(self.id)
            self.link.wake()

    def fail(self, error: ApiError) -> None:
        if not self.over:
            self._head.route.counts.fail(error.code)
            self._forget()
            self.part()
            self.link.connection.fail(self.id, error.code, error.message)
            self.link.wake()

    def cancelled(self) -> bool:
        return self._cancelled

    def writable(self) -> bool:
        if self._queued < STREAM_QUEUE_BYTES_FLOOR or self.over:
            return True
        link = self.link
        queued = self._queued = link.connection.waiting(self.id)
        if link.serving.backlog.is_writable(queued):
            return True
        self._congested = True
        return False

    # Called by the connection.

    def take_message(self, message: bytes) -> None:
        """Pass a message to the service."""
        if self.over:
            return
        if self._held:
            # One read can have thousands of small requests with large responses.
            self._unread.append(message)
            if len(message) > UNREAD_MESSAGE_BYTES_MAX:
                self._deliver_unread(force=True)
            return
        self.guard("on_message", message)
        if not self.over and not self.writable():
            self._held = True
            self.link.connection.hold(self.id)

    def _deliver_unread(self, *, force: bool) -> None:
        count = 0
        for message in self._unread:
            if self.over or not (force or self.writable()):
                break
            self.guard("on_message", message)
            count += 1
        del self._unread[:count]

    def half_close(self) -> None:
        """Pass the end of the input to the service."""
        # The connection reports it again when a held stream is released.
        if not self._held:
            self.guard("on_half_close")

    def room(self) -> None:
        """Called when the output queue has drained."""
        if self.over:
            return
        self._queued = self.link.connection.waiting(self.id)
        if self._congested:
            self._congested = False
            self.guard("on_writable")
        self._deliver_unread(force=False)
        if self._held and not self.over and self.writable():
            self._held = False
            self.link.handle(self.link.connection.release(self.id))

    def cancel(self, error: ApiError | None = None) -> None:
        """End the stream for a reason outside the service."""
        if self.over:
            return
        self._cancelled = True
        self._head.route.counts.fail(Code.CANCELLED if error is None else error.code)
        self._forget()
        if error is not None:
            self.link.connection.fail(self.id, error.code, error.message)
            self.link.wake()
        self.guard("on_cancel")
        self.part()

    def guard(self, step: str, *arguments: bytes) -> None:
        """Run a callback; an exception ends the stream (T-05)."""
        try:
            getattr(self.handler, step)(*arguments)
        except Exception:
            _log.exception("unhandled exception in a stream handler", step=step)
            self.fail(INTERNAL_ERROR)

    def _forget(self) -> None:
        self.over = True
        self.link.streams.pop(self.id, None)

    def part(self) -> None:
        """Drop the reference to the handler, to break a reference cycle."""
        self.handler = _NOBODY
