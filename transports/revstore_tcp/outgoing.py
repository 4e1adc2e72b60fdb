"""The sending side of a stream: a queue, its credit, and the end of the stream.

Invariants:

1. A message can be started while the credit is positive, and is then charged
   completely. So the credit can become negative by one message, and a message of any
   size can be sent.
2. A stream without credit keeps its messages here and has no turn on the connection, so
   it does not delay other streams.
3. The end is sent after the last message. Nothing is sent after the end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from revstore_net.backlog import STREAM_QUEUE_BYTES_MAX
from revstore_tcp.framing import RecordType, cut, record
from revstore_tcp.limits import (
    MESSAGE_COST,
    RECORD_PAYLOAD_MAX,
    STREAM_WINDOW,
)
from revstore_tcp.link import Link

_MESSAGE = int(RecordType.MESSAGE)


def _noop() -> None:
    pass


class Outgoing:
    """Output of one side on one stream."""

    __slots__ = (
        "_active",
        "_end",
        "_ended",
        "_link",
        "_parts",
        "_queue",
        "_queue_bytes_max",
        "_stream",
        "congested",
        "credit",
        "on_ended",
        "on_room",
        "queued_bytes",
    )

    def __init__(
        self,
        link: Link,
        stream: int,
        credit: int = STREAM_WINDOW,
        queue_bytes_max: int = STREAM_QUEUE_BYTES_MAX,
    ) -> None:
        self._queue_bytes_max = queue_bytes_max
        self._link = link
        self._stream = stream
        self._queue: deque[bytes] = deque()
        self._parts: Iterator[bytes] | None = None
        self._end: bytes | None = None
        self._ended = False
        self._active = False
        self.congested = False
        """True if ``on_room`` must be called when enough was sent."""
        self.credit = credit
        self.queued_bytes = 0
        self.on_room: Callable[[], None] = _noop
        """Called when there is room again after ``writable`` was False."""
        self.on_ended: Callable[[], None] = _noop
        """Called when the end was sent."""

    def send(self, message: bytes) -> None:
        """Queue a message; ignored after the end."""
        if self._end is not None:
            return
        cost = len(message) + MESSAGE_COST
        if (
            not self._queue
            and not self._active
            and self.credit > 0
            and len(message) <= RECORD_PAYLOAD_MAX
            and self._link.roomy
        ):
            self.credit -= cost
            self._link.add(record(_MESSAGE, self._stream, message))
            return
        self._queue.append(message)
        self._count(cost)
        self._activate()

    def end(self, part: bytes) -> None:
        """Queue the record that ends the stream; only the first call counts."""
        if self._end is None:
            self._end = part
            self._activate()

    def discard(self) -> None:
        """Drop everything that is queued; nothing more is sent."""
        self.discard_queue()
        self._parts = None
        self._end = b""
        self._ended = True
        self.on_room = self.on_ended = _noop

    def discard_queue(self) -> None:
        """Drop the messages that were not started."""
        self._queue.clear()
        self._count(-self.queued_bytes)

    def writable(self) -> bool:
        """True if less than the limit is queued."""
        if self.queued_bytes < self._queue_bytes_max:
            return True
        self.congested = True
        return False

    def __len__(self) -> int:
        """Number of messages that were not started."""
        return len(self._queue)

    def grant(self, credit: int) -> None:
        """Add credit from the remote side."""
        self.credit += credit
        self._activate()

    def next_record(self) -> bytes | None:
        """See ``Source``."""
        if self._parts is not None:
            part = next(self._parts, None)
            if part is not None:
                return part
            self._parts = None
        if self._queue:
            if self.credit > 0:
                return self._begin(self._queue.popleft())
        elif self._end is not None and not self._ended:
            self._ended = True
            self.on_ended()
            return self._end
        self._active = False
        return None

    def _begin(self, message: bytes) -> bytes:
        cost = len(message) + MESSAGE_COST
        self.credit -= cost
        self._count(-cost)
        if self.congested and self.queued_bytes <= self._queue_bytes_max // 2:
            self.congested = False
            self._link.loop.call_soon(self._room)
        if len(message) <= RECORD_PAYLOAD_MAX:
            return record(_MESSAGE, self._stream, message)
        self._parts = cut(_MESSAGE, self._stream, message)
        return next(self._parts)

    def _count(self, size: int) -> None:
        self.queued_bytes += size
        self._link.queued_bytes += size

    def _room(self) -> None:
        self.on_room()

    def _activate(self) -> None:
        if self._active or self._ended:
            return
        if self._queue:
            if self.credit <= 0:
                return
        elif self._end is None:
            return
        self._active = True
        self._link.activate(self)
