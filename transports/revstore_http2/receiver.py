"""Message reassembly and inbound flow control.

Invariants:

1. The connection window is replenished as data arrives, consumed or not, so one stream
   cannot block the others. Stream windows bound how much can accumulate.
2. A stream's window is replenished after each message, unless it is on hold, so small
   messages never wait for credit. A message larger than the remaining window borrows
   the difference from the ``credit_pool``.
3. A message's length is checked as soon as its prefix arrives.
"""

from __future__ import annotations

import zlib
from collections import deque
from dataclasses import dataclass
from struct import Struct

from revstore_http2 import frames
from revstore_http2.codes import MESSAGE_PREFIX_BYTES, Status
from revstore_http2.credit_pool import CreditPool
from revstore_http2.errors import CallError, StreamError, flow_control_error
from revstore_http2.events import Event, HalfClosed, MessageReceived
from revstore_http2.limits import Limits
from revstore_http2.sender import Sender
from revstore_http2.stream import EMPTY, Stream

_PREFIX = Struct(">BI")
_GZIP = zlib.MAX_WBITS | 16


@dataclass(slots=True, eq=False, repr=False)
class Receiver:
    limits: Limits
    streams: dict[int, Stream | None]
    events: list[Event]
    sender: Sender
    pool: CreditPool
    buffered_bytes: int = 0
    """Message bytes received but not yet delivered to the shell."""
    received: int = 0
    """DATA bytes received since the last connection-level WINDOW_UPDATE."""

    def on_data(self, stream: Stream, data: bytes, end: bool) -> None:
        """Process a DATA payload. May raise ``CallError`` or ``StreamError``."""
        if stream.content_remaining is not None:
            stream.content_remaining -= len(data)
            if stream.content_remaining < 0 or (end and stream.content_remaining):
                raise StreamError("body length does not match content-length (8.1.1)")
        # Set this first, so that a finished stream gets no more credit.
        stream.remote_closed = end
        if stream.reserved:
            self.pool.used_bytes += len(data)
        has_delivered = self._assemble(stream, data)
        # A proxy's frames need not end where messages do, and padding uses credit too.
        if has_delivered or end or not stream.message_bytes:
            self.replenish(stream)
        if end and stream.body:
            raise CallError("unexpected EOF")
        if stream.message_bytes:
            self._request_credit(stream)

    def release(self, stream: Stream) -> None:
        """Deliver the messages that arrived during ``hold`` and restore credit."""
        stream.on_hold = False
        while stream.held:
            message = stream.held.popleft()
            self.events.append(MessageReceived(stream.stream_id, message))
        stream.held_bytes = 0
        self.update_buffered(stream)
        if stream.remote_closed:
            self.events.append(HalfClosed(stream.stream_id))
        elif stream.message_bytes:
            self._request_credit(stream)
        else:
            self.replenish(stream)

    def update_buffered(self, stream: Stream) -> None:
        """Update ``buffered_bytes`` with the current size of one stream."""
        buffered = 0
        if stream.stream_id in self.streams:
            buffered = len(stream.body) + len(stream.message or b"") + stream.held_bytes
        self.buffered_bytes += buffered - stream.buffered_bytes
        stream.buffered_bytes = buffered

    def remove(self, stream: Stream) -> None:
        if stream.reserved or stream.wanted:
            self.pool.release(stream)
        if stream.buffered_bytes:
            self.update_buffered(stream)

    def discard(self, stream: Stream) -> None:
        """Drop the input of a call that has failed."""
        stream.body = bytearray()
        stream.message = None
        stream.held = EMPTY
        stream.held_bytes = 0
        self.remove(stream)

    def close(self) -> None:
        self.pool.waiters.clear()
        self.buffered_bytes = 0

    def replenish_connection(self) -> None:
        received = self.received
        if received > self.limits.connection_window_bytes:
            raise flow_control_error("DATA exceeds the connection window (6.9.1)")
        self.received = 0
        self.sender.out.append(frames.window_update(0, received))

    def _assemble(self, stream: Stream, data: bytes) -> bool:
        """Deliver the messages that ``data`` completes; return True if there are any."""
        body = stream.body
        has_delivered = False
        if body:
            body += data
            if not stream.message_bytes:
                if len(body) < MESSAGE_PREFIX_BYTES:
                    return False
                stream.message_bytes = self._parse_prefix(stream, body, 0)
            if len(body) < stream.message_bytes:
                return False
            message = bytes(
                memoryview(body)[MESSAGE_PREFIX_BYTES : stream.message_bytes]
            )
            compressed = body[0]
            data = bytes(memoryview(body)[stream.message_bytes :])
            stream.body = bytearray()
            stream.message_bytes = 0
            self._deliver(stream, compressed, message)
            has_delivered = True
        position = 0
        size = len(data)
        while size - position >= MESSAGE_PREFIX_BYTES:
            message_bytes = self._parse_prefix(stream, data, position)
            end = position + message_bytes
            if end > size:
                stream.message_bytes = message_bytes
                break
            message = data[position + MESSAGE_PREFIX_BYTES : end]
            self._deliver(stream, data[position], message)
            has_delivered = True
            position = end
        if position < size:
            stream.body += data[position:]
        return has_delivered

    def _parse_prefix(
        self, stream: Stream, data: bytes | bytearray, position: int
    ) -> int:
        """Validate a message prefix and return the size, including the prefix."""
        compressed, length = _PREFIX.unpack_from(data, position)
        if compressed > 1:
            raise CallError(f"grpc: received unexpected payload format {compressed}")
        if compressed and not stream.compressed:
            raise CallError("grpc: compressed flag set with identity or empty encoding")
        if length > (limit := self.limits.message_bytes_max):
            text = f"grpc: received message larger than max ({length} vs. {limit})"
            raise CallError(text, Status.RESOURCE_EXHAUSTED)
        return int(length) + MESSAGE_PREFIX_BYTES

    def _deliver(self, stream: Stream, compressed: int, message: bytes) -> None:
        if compressed:
            message = decompress(message, self.limits.message_bytes_max)
        if stream.single:
            if stream.message is not None:
                raise CallError("more than one message in a single-message call")
            stream.message = message
        elif stream.on_hold:
            if len(stream.held) >= self.limits.held_messages_max:
                raise CallError("too many unread messages", Status.RESOURCE_EXHAUSTED)
            if stream.held is EMPTY:
                stream.held = deque()
            stream.held.append(message)
            stream.held_bytes += len(message)
        else:
            self.events.append(MessageReceived(stream.stream_id, message))

    def _request_credit(self, stream: Stream) -> None:
        """Extend the window so that a partial message can complete (invariant 2)."""
        if stream.on_hold:
            # Stop the sender, even in the middle of a message.
            return
        wanted = stream.message_bytes - len(stream.body) - stream.credit
        if wanted > 0 and not stream.wanted:
            self.pool.request(stream, wanted)

    def replenish(self, stream: Stream) -> None:
        """Top up a stream's window. The previous message must be complete."""
        if stream.reserved or stream.wanted:
            self.pool.release(stream)
        window = self.limits.stream_window_bytes
        if stream.credit <= window // 2 and not (
            stream.on_hold or stream.remote_closed
        ):
            count = window - stream.credit
            stream.credit = window
            self.sender.out.append(frames.window_update(stream.stream_id, count))


def decompress(message: bytes, size_max: int) -> bytes:
    decompressor = zlib.decompressobj(_GZIP)
    try:
        decompressed = decompressor.decompress(message, size_max + 1)
    except zlib.error as error:
        text = f"grpc: failed to decompress the received message: {error}"
        raise CallError(text) from None
    if len(decompressed) > size_max:
        raise CallError(
            "grpc: received message after decompression larger than max "
            f"({len(decompressed)} vs. {size_max})",
            Status.RESOURCE_EXHAUSTED,
        )
    if not decompressor.eof:
        text = "grpc: failed to decompress the received message: unexpected EOF"
        raise CallError(text)
    return decompressed
