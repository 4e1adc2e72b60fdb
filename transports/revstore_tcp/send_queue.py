"""Per-stream output queues with credit-based flow control.

Invariants:

1. A message may be sent whenever credit is positive, and its full cost is deducted.
   The credit can therefore go negative, which allows messages of any size.
2. A stream with no credit is removed from the connection's round-robin queue, so it
   never delays other streams.
3. The final record follows the last message, and nothing follows the final record.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from revstore_net.unread_responses import STREAM_QUEUE_BYTES_MAX
from revstore_tcp.framing import RecordType, record, split
from revstore_tcp.limits import MESSAGE_COST, RECORD_PAYLOAD_MAX, STREAM_WINDOW
from revstore_tcp.link import Link

_MESSAGE = int(RecordType.MESSAGE)


def _noop() -> None:
    pass


@dataclass(slots=True, eq=False, repr=False)
class SendQueue:
    """A stream's outgoing messages."""

    _link: Link
    _stream: int
    on_writable: Callable[[], None] = _noop
    """Called when the queue drains, if ``congested`` is set."""
    on_ended: Callable[[], None] = _noop
    """Called when the final record is sent."""
    credit: int = STREAM_WINDOW
    bytes_max: int = STREAM_QUEUE_BYTES_MAX
    congested: bool = False
    queued_bytes: int = 0
    messages: deque[bytes] = field(default_factory=deque)
    _parts: Iterator[bytes] | None = None
    _final_record: bytes | None = None
    _ended: bool = False
    _active: bool = False

    def send(self, message: bytes) -> None:
        """Queue a message, unless the stream has ended."""
        if self._final_record is not None:
            return
        cost = len(message) + MESSAGE_COST
        if (
            not self.messages
            and not self._active
            and self.credit > 0
            and len(message) <= RECORD_PAYLOAD_MAX
            and self._link.has_room
        ):
            self.credit -= cost
            self._link.add(record(_MESSAGE, self._stream, message))
            return
        self.messages.append(message)
        self._add_queued(cost)
        self._activate()

    def end(self, final_record: bytes) -> None:
        """Queue the record that ends the stream; only the first call counts."""
        if self._final_record is None:
            self._final_record = final_record
            self._activate()

    def discard(self) -> None:
        """Drop all queued output and stop sending."""
        self.discard_queue()
        self._parts = None
        self._final_record = b""
        self._ended = True
        self.on_writable = self.on_ended = _noop

    def discard_queue(self) -> None:
        """Drop the queued messages, except one that is partially sent."""
        self.messages.clear()
        self._add_queued(-self.queued_bytes)

    def writable(self) -> bool:
        """Return True if the queue is below its limit."""
        if self.queued_bytes < self.bytes_max:
            return True
        self.congested = True
        return False

    def grant(self, credit: int) -> None:
        """Add credit from the remote side."""
        self.credit += credit
        self._activate()

    def _next_record(self) -> bytes | None:
        if self._parts is not None:
            part = next(self._parts, None)
            if part is not None:
                return part
            self._parts = None
        if self.messages:
            if self.credit > 0:
                return self._start_message(self.messages.popleft())
        elif self._final_record is not None and not self._ended:
            self._ended = True
            self.on_ended()
            return self._final_record
        self._active = False
        return None

    def _start_message(self, message: bytes) -> bytes:
        cost = len(message) + MESSAGE_COST
        self.credit -= cost
        self._add_queued(-cost)
        if self.congested and self.queued_bytes <= self.bytes_max // 2:
            self.congested = False
            self._link.loop.call_soon(self.on_writable)
        if len(message) <= RECORD_PAYLOAD_MAX:
            return record(_MESSAGE, self._stream, message)
        self._parts = split(_MESSAGE, self._stream, message)
        return next(self._parts)

    def _add_queued(self, size: int) -> None:
        self.queued_bytes += size
        self._link.queued_bytes += size

    def _activate(self) -> None:
        ready = self.credit > 0 if self.messages else self._final_record is not None
        if ready and not self._active and not self._ended:
            self._active = True
            self._link.activate(self._next_record)
