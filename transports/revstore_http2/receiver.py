"""The receiving side: extracts messages from DATA, and renews flow control windows.

Invariants:

1. The connection's window is renewed as data arrives, whatever happens to the data, so
   one stream cannot block the others. The windows of the streams limit what can
   accumulate.
2. A stream's window is renewed when its messages are complete and it is not on hold. A
   message larger than the remaining window immediately gets the difference from
   ``unfinished_bytes_max``, or waits for its turn. It gets either the full difference
   or nothing, so that every message with additional window can be completed.
3. The length of a message is checked as soon as its prefix has arrived.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict, deque
from struct import Struct

from revstore_http2 import frames
from revstore_http2.codes import MESSAGE_PREFIX_BYTES, ErrorCode, Status
from revstore_http2.events import Event, HalfClosed, MessageReceived
from revstore_http2.faults import CallFault, ConnectionFault, StreamFault
from revstore_http2.limits import Limits
from revstore_http2.sender import Sender
from revstore_http2.stream import EMPTY, Stream

_PREFIX = Struct(">BI")
_GZIP = zlib.MAX_WBITS | 16


class Receiver:
    """Incoming messages, and the flow control windows for them."""

    __slots__ = (
        "_events",
        "_limits",
        "_sender",
        "_streams",
        "kept_bytes",
        "received",
        "unfinished_left",
        "wanting",
    )

    def __init__(
        self,
        limits: Limits,
        streams: dict[int, Stream | None],
        events: list[Event],
        sender: Sender,
    ) -> None:
        self._limits = limits
        self._streams = streams
        self._events = events
        self._sender = sender
        self.kept_bytes = 0
        """Message bytes received but not yet delivered to the shell."""
        self.received = 0
        """Bytes of DATA for which the connection's window was not renewed yet."""
        self.unfinished_left = limits.unfinished_bytes_max
        self.wanting: OrderedDict[int, Stream] = OrderedDict()
        """Streams that wait for additional window (``wanted``), oldest first."""

    def take(self, stream: Stream, data: bytes, end: bool) -> None:
        """Process the content of a DATA frame.

        Raises:
            CallFault: the call must end with an error.
            StreamFault: the content does not match its announced length.
        """
        if stream.left is not None:
            stream.left -= len(data)
            if stream.left < 0 or (end and stream.left):
                raise StreamFault(
                    stream.stream_id,
                    ErrorCode.PROTOCOL_ERROR,
                    "body length does not match content-length (8.1.1)",
                )
        # Set this first, so that a finished stream gets no more window.
        stream.ended_there = end
        if data:
            self._assemble(stream, data)
        if end:
            self._release_reservation(stream)
            if stream.body:
                raise CallFault(Status.INTERNAL, "unexpected EOF")

    def release(self, stream: Stream) -> None:
        """Deliver the messages that arrived during ``hold``, and renew the window."""
        stream.on_hold = False
        while stream.held:
            message = stream.held.popleft()
            self._events.append(MessageReceived(stream.stream_id, message))
        stream.held_bytes = 0
        self.count_kept(stream)
        if stream.ended_there:
            self._events.append(HalfClosed(stream.stream_id))
        elif stream.need:
            self._want(stream)
        else:
            self.renew(stream)

    def count_kept(self, stream: Stream) -> None:
        """Update ``kept_bytes`` with the current size of one stream."""
        kept = 0
        if stream.stream_id in self._streams:
            kept = len(stream.body) + stream.held_bytes
        self.kept_bytes += kept - stream.kept_bytes
        stream.kept_bytes = kept

    def forget(self, stream: Stream) -> None:
        """Release the resources of a stream that has ended."""
        if stream.reserved or stream.wanted:
            self._release_reservation(stream)
        if stream.kept_bytes:
            self.count_kept(stream)

    def close(self) -> None:
        """Drop everything at the end of the connection."""
        self.wanting.clear()
        self.kept_bytes = 0

    def renew_connection(self) -> None:
        """Renew the connection's window (invariant 1).

        Raises:
            ConnectionFault: the remote side has exceeded it.
        """
        received = self.received
        if received > self._limits.connection_window_bytes:
            raise ConnectionFault(
                ErrorCode.FLOW_CONTROL_ERROR,
                "DATA exceeds the connection window (6.9.1)",
            )
        self.received = 0
        self._sender.out.append(frames.window_update(0, received))

    # Helpers.

    def _assemble(self, stream: Stream, data: bytes) -> None:
        body = stream.body
        if body:
            body += data
            if not stream.need:
                if len(body) < MESSAGE_PREFIX_BYTES:
                    return
                stream.need = self._length_of(stream, body, 0)
            if len(body) < stream.need:
                self._want(stream)
                return
            message = bytes(memoryview(body)[MESSAGE_PREFIX_BYTES : stream.need])
            compressed, data = body[0], bytes(memoryview(body)[stream.need :])
            stream.body = bytearray()
            stream.need = 0
            self._take_message(stream, compressed, message)
        position, size = 0, len(data)
        while size - position >= MESSAGE_PREFIX_BYTES:
            need = self._length_of(stream, data, position)
            end = position + need
            if end > size:
                stream.need = need
                break
            message = data[position + MESSAGE_PREFIX_BYTES : end]
            self._take_message(stream, data[position], message)
            position = end
        if position < size:
            stream.body += data[position:]
            if stream.need:
                self._want(stream)
        if not stream.need:
            self.renew(stream)

    def _length_of(self, stream: Stream, data: bytes | bytearray, position: int) -> int:
        """Return the length of a message with its prefix; checks the limit."""
        compressed, length = _PREFIX.unpack_from(data, position)
        if compressed:
            if compressed != 1:
                text = f"grpc: received unexpected payload format {compressed}"
                raise CallFault(Status.INTERNAL, text)
            if not stream.compressed:
                text = "grpc: compressed flag set with identity or empty encoding"
                raise CallFault(Status.INTERNAL, text)
        if length > self._limits.message_bytes_max:
            raise too_large(length, self._limits.message_bytes_max)
        return int(length) + MESSAGE_PREFIX_BYTES

    def _take_message(self, stream: Stream, compressed: int, message: bytes) -> None:
        if compressed:
            message = decompress(message, self._limits.message_bytes_max)
        if stream.single:
            if stream.message is not None:
                raise CallFault(
                    Status.INTERNAL, "more than one message in a single-message call"
                )
            stream.message = message
        elif stream.on_hold:
            if len(stream.held) >= self._limits.held_messages_max:
                raise CallFault(
                    Status.RESOURCE_EXHAUSTED,
                    f"more than {self._limits.held_messages_max} messages wait",
                )
            if stream.held is EMPTY:
                stream.held = deque()
            stream.held.append(message)
            stream.held_bytes += len(message)
        else:
            self._events.append(MessageReceived(stream.stream_id, message))

    def _want(self, stream: Stream) -> None:
        """Extend the window so that a partial message can complete (invariant 2)."""
        if stream.on_hold:
            # Stop the sender, even in the middle of a message.
            return
        wanted = stream.need - len(stream.body) - stream.credit
        if wanted <= 0 or stream.wanted:
            return
        if self.wanting or wanted > self.unfinished_left:
            stream.wanted = wanted
            self.wanting[stream.stream_id] = stream
        else:
            self._reserve(stream, wanted)

    def _reserve(self, stream: Stream, count: int) -> None:
        self.unfinished_left -= count
        stream.reserved += count
        stream.credit += count
        self._sender.out.append(frames.window_update(stream.stream_id, count))

    def _release_reservation(self, stream: Stream) -> None:
        """Release a message's extra window for other streams to use."""
        self.unfinished_left += stream.reserved
        stream.reserved = 0
        if stream.wanted:
            stream.wanted = 0
            del self.wanting[stream.stream_id]
        wanting = self.wanting
        while wanting:
            first = next(iter(wanting.values()))
            if first.wanted > self.unfinished_left:
                return
            wanting.popitem(last=False)
            wanted, first.wanted = first.wanted, 0
            self._reserve(first, wanted)

    def renew(self, stream: Stream) -> None:
        """Renew the window of a stream without an incomplete message."""
        if stream.reserved or stream.wanted:
            self._release_reservation(stream)
        window = self._limits.stream_window_bytes
        if stream.credit <= window // 2 and not (stream.on_hold or stream.ended_there):
            count = window - stream.credit
            stream.credit = window
            self._sender.out.append(frames.window_update(stream.stream_id, count))


def too_large(size: int, limit: int) -> CallFault:
    """Return the error for a large message, with the text that gRPC uses."""
    text = f"grpc: received message larger than max ({size} vs. {limit})"
    return CallFault(Status.RESOURCE_EXHAUSTED, text)


def decompress(message: bytes, size_max: int) -> bytes:
    """Decompress a message.

    Raises:
        CallFault: it is not valid gzip, or too large.
    """
    decompressor = zlib.decompressobj(_GZIP)
    try:
        decompressed = decompressor.decompress(message, size_max + 1)
    except zlib.error as error:
        text = f"grpc: failed to decompress the received message: {error}"
        raise CallFault(Status.INTERNAL, text) from None
    if len(decompressed) > size_max:
        raise CallFault(
            Status.RESOURCE_EXHAUSTED,
            "grpc: received message after decompression larger than max "
            f"({len(decompressed)} vs. {size_max})",
        )
    if not decompressor.eof:
        text = "grpc: failed to decompress the received message: unexpected EOF"
        raise CallFault(Status.INTERNAL, text)
    return decompressed
