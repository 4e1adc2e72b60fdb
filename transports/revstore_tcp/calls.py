"""Server-side call objects.

Invariants:

1. Everything runs on the connection's event loop (T-06), so there are no locks.
2. A unary call that completes immediately needs no table entry or timer.
3. While a stream's output is over the limit, its input waits in an inbox bounded by its
   credit. A client that sends requests without reading the responses therefore cannot
   exhaust memory.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING

from revstore.errors import ApiError
from revstore.interfaces.transport import Call, OnRoom
from revstore_net import deadlines
from revstore_net.errors import ProtocolError
from revstore_net.link import wake
from revstore_net.response_room import Claim
from revstore_net.server import ServerStream
from revstore_net.unread_responses import SMALL_MESSAGE_BYTES, TOO_SLOW
from revstore_tcp.framing import RecordType, record, split
from revstore_tcp.limits import MESSAGE_COST, RECORD_PAYLOAD_MAX, STREAM_WINDOW
from revstore_tcp.messages import REPLY_OK, write_end
from revstore_tcp.send_queue import SendQueue

if TYPE_CHECKING:
    from revstore_tcp.server import ServerLink


_END = int(RecordType.END)
_SMALL_REPLY_BYTES = 4096
"""Responses up to this size skip ``check_limits``, which runs after each read anyway."""


class TcpCall(Call):
    """Base class for unary and streaming calls."""

    def __init__(
        self, link: ServerLink, stream_id: int, metadata: Mapping[str, str]
    ) -> None:
        self.id = stream_id
        self.done = False
        self.size = 0
        """The request size, if it counts toward the memory limit."""
        self._link = link
        self._metadata = metadata
        self._cancelled = False
        self._timer: asyncio.TimerHandle | None = None
        self._claim: Claim | None = None

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def peer(self) -> str:
        return self._link.peer_name

    def cancelled(self) -> bool:
        return self._cancelled

    def start_timer(self, timeout_s: float) -> None:
        """Expire the call well after its deadline, which the client enforces."""
        delay_s = deadlines.lifetime_s(timeout_s)
        self._timer = self._link.loop.call_later(
            delay_s, self.cancel, deadlines.EXPIRED
        )

    @abstractmethod
    def cancel(self, error: ApiError | None = None) -> None:
        """Cancel the call, and send ``error`` to the client if given."""

    def _make_claim(self) -> Claim:
        link = self._link
        return Claim(link.server.backlog.room, link, link.requests, self.size)

    def _unregister(self) -> None:
        self.done = True
        link = self._link
        if self.size:
            link.requests.complete(self.size, link.maybe_resume_reading)
        if link.calls.pop(self.id, None) and not link.calls:
            wake(link.idle)
        if self._timer is not None:
            self._timer.cancel()
        if self._claim is not None:
            self._claim.release()


class UnaryCall(TcpCall):
    """A call with a single response."""

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        if self.done:
            return False
        self._claim = self._claim or self._make_claim()
        if self._claim.request(size, on_room):
            return True
        self._link.maybe_resume_reading()
        return False

    def count_request(self, size: int) -> None:
        """Count the request toward the memory limit, until the call is done."""
        self.size = size
        self._link.requests.add(size)
        if self._claim is not None:
            self._claim.count_request(size)

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        link, size = self._link, len(message)
        is_large = size > SMALL_MESSAGE_BYTES
        if is_large and not link.server.backlog.maybe_accept(size, self._claim):
            self.fail(TOO_SLOW)
            return
        payload = REPLY_OK + message
        if len(payload) < RECORD_PAYLOAD_MAX:
            link.add(record(_END, self.id, payload))
        else:
            parts = split(_END, self.id, payload)
            link.send_parts(parts, len(payload), is_exempt=self._claim is not None)
        if size > _SMALL_REPLY_BYTES:
            link.check_limits()
        self._unregister()

    def fail(self, error: ApiError) -> None:
        if not self.done:
            self._link.add(record(_END, self.id, write_end(error)))
            self._unregister()

    def cancel(self, error: ApiError | None = None) -> None:
        if self.done:
            return
        self._cancelled = True
        if error is None:
            self._unregister()
        else:
            self.fail(error)


class TcpStream(TcpCall, ServerStream):
    """A streaming call."""

    def __init__(
        self, link: ServerLink, stream_id: int, metadata: Mapping[str, str]
    ) -> None:
        TcpCall.__init__(self, link, stream_id, metadata)
        ServerStream.__init__(self, link.server.backlog)
        self.out = SendQueue(link, stream_id, self._on_writable, self._unregister)
        self._inbox: deque[bytes] = deque()
        self._half_closed = False
        self._window = STREAM_WINDOW
        """The client's remaining credit."""
        self._consumed = 0
        """Bytes processed since credit was last granted."""

    def send(self, message: bytes) -> None:
        if not self.done:
            if self._claim is not None:
                self._end_claim(len(message))
            self.out.send(message)
            if self.out.queued_bytes:
                self._link.update_backlog()

    def writable(self) -> bool:
        if self._link.server.backlog.is_writable(self.out.queued_bytes):
            return True
        self.out.congested = True
        return False

    def cancel(self, error: ApiError | None = None) -> None:
        was_open = not self.done
        if was_open:
            self._cancelled = True
            self.out.discard_queue()
            self._end(error)
        if error is None:
            # The client is gone. Even a finished stream may have output that is still
            # waiting for credit.
            self.out.discard()
            self._unregister()
        if was_open:
            self.notify("on_cancel")

    def check_credit(self) -> None:
        """Raise ProtocolError unless the client is allowed to start a message."""
        if self._half_closed:
            raise ProtocolError("received a message after FINISH")
        if self._window <= 0:
            raise ProtocolError("received a message without credit")

    def on_message(self, message: bytes) -> None:
        if self.done:
            return
        self._window -= len(message) + MESSAGE_COST
        if self._inbox or not self.writable():
            self._inbox.append(message)
            self._link.queued_bytes += len(message)
        else:
            self._consume(message)

    def on_half_close(self) -> None:
        if not self._half_closed:
            self._half_closed = True
            if not self._inbox and not self.done:
                self.notify("on_half_close")

    def _consume(self, message: bytes) -> None:
        self._consumed += len(message) + MESSAGE_COST
        if self._consumed >= STREAM_WINDOW // 2 and not self._half_closed:
            credit, self._consumed = self._consumed, 0
            self._window += credit
            self._link.send_credit(self.id, credit)
        self.notify("on_message", message)

    def _on_writable(self) -> None:
        while self._inbox:
            if not self.writable():
                return
            message = self._inbox.popleft()
            self._link.queued_bytes -= len(message)
            self._consume(message)
            if not self._inbox and self._half_closed and not self.done:
                self.notify("on_half_close")
        if not self.done:
            self.notify("on_writable")

    def _end(self, error: ApiError | None) -> None:
        if not self.done:
            self.done = True
            self._end_claim()
            self._link.queued_bytes -= sum(map(len, self._inbox))
            self._inbox.clear()
            self.out.end(record(_END, self.id, write_end(error)))
