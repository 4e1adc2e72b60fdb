"""Encoding of messages in the two streams between members.

The stream "message" is a sequence of lengths (8 bytes, big-endian) and raftpb.Messages
(rafthttp/msg_codec.go). In the stream "msgappv2" (rafthttp/msgappv2_codec.go) each
message starts with its type:

    0  heartbeat of the connection, without content
    1  entries that follow the previous message: their number, (length, raftpb.Entry)
        for each, and the commit index; all numbers have 8 bytes
    2  any message: length and raftpb.Message

etcd accepts type 2 at any time, so type 1 is decoded but never sent.
"""

from __future__ import annotations

from collections.abc import Generator
from struct import Struct
from typing import TypeVar

from google.protobuf.message import DecodeError

from revstore.errors import TransportError
from revstore.interfaces.consensus import MessageType
from revstore.proto import raft_pb2
from revstore.proto.varint import varint

T = TypeVar("T")
_Part = Generator[int | bytes, bytes, T]
"""Yields the number of bytes that it needs next and receives them; returns the decoded
value. Also yields complete messages.
"""

NUMBER = Struct(">Q")
HEARTBEAT, ENTRIES, MESSAGE = range(3)

IDLE_MESSAGE = b"\x08" + varint(MessageType.HEARTBEAT)
"""The "message" stream's heartbeat: a message with no sender or recipient."""


class FramingError(TransportError):
    """The bytes do not follow etcd's protocol."""


class MessageStream:
    """Codec for the "message" stream."""

    path = "/raft/stream/message/"
    heartbeat = NUMBER.pack(len(IDLE_MESSAGE)) + IDLE_MESSAGE

    def __init__(self, local: int, remote: int, message_bytes_max: int) -> None:
        self._local = local
        self._remote = remote
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray()
        self._steps = self._read()
        self._missing: int = next(self._steps)  # type: ignore[assignment] # a number
        """Number of bytes that the decoder needs next."""

    @staticmethod
    def frame(payload: bytes) -> bytes:
        """Encode one message."""
        return NUMBER.pack(len(payload)) + payload

    def feed(self, data: bytes) -> list[bytes]:
        """Consume bytes and return any completed messages.

        Raises:
            FramingError: the sender violated the protocol.
        """
        self._buffer += data
        messages: list[bytes] = []
        position = 0
        while len(self._buffer) - position >= self._missing:
            end = position + self._missing
            step = self._steps.send(bytes(self._buffer[position:end]))
            position = end
            while isinstance(step, bytes):
                messages.append(step)
                step = next(self._steps)
            self._missing = step
        del self._buffer[:position]
        return messages

    def _read(self) -> _Part[None]:
        """Decode the stream; yields the number of bytes needed next, or a message."""
        while True:
            payload = yield from self._block()
            if payload != IDLE_MESSAGE:
                yield payload

    def _number(self) -> _Part[int]:
        value: int = NUMBER.unpack((yield NUMBER.size))[0]
        return value

    def _block(self) -> _Part[bytes]:
        size = yield from self._number()
        if size > self._message_bytes_max:
            raise FramingError(f"a message of {size} bytes is over the limit")
        return (yield size)


class AppendStream(MessageStream):
    """Codec for the "msgappv2" stream."""

    path = "/raft/stream/msgapp/"
    heartbeat = bytes((HEARTBEAT,))

    _last = b""
    """The last type 2 message, kept until its log position is needed."""
    _term = _index = 0
    """Position after which the next message of type 1 starts."""

    @staticmethod
    def frame(payload: bytes) -> bytes:
        """Encode one message."""
        return b"\x02" + NUMBER.pack(len(payload)) + payload

    def _read(self) -> _Part[None]:
        while True:
            kind = (yield 1)[0]
            if kind == MESSAGE:
                self._last = yield from self._block()
                yield self._last
            elif kind == ENTRIES:
                yield (yield from self._entries())
            elif kind != HEARTBEAT:
                raise FramingError(f"a message of type {kind} is unknown")

    def _entries(self) -> _Part[bytes]:
        """Expand a type 1 message into the equivalent raftpb.Message."""
        self._update_position()
        count = yield from self._number()
        parts = [
            b"\x08" + varint(MessageType.APP),
            b"\x10" + varint(self._local) + b"\x18" + varint(self._remote),
            b"\x20" + varint(self._term) + b"\x28" + varint(self._term),
            b"\x30" + varint(self._index),
        ]
        size = 0
        for _ in range(count):
            entry = yield from self._block()
            size += len(entry)
            if size > self._message_bytes_max:
                raise FramingError(f"entries of {size} bytes are over the limit")
            parts += (b"\x3a" + varint(len(entry)), entry)
        self._index += count
        parts.append(b"\x40" + varint((yield from self._number())))
        return b"".join(parts)

    def _update_position(self) -> None:
        if not self._last:
            return
        try:
            message = raft_pb2.Message.FromString(self._last)
        except DecodeError as exc:
            raise FramingError(f"a message cannot be read: {exc}") from exc
        self._last = b""
        self._term, self._index = message.term, message.index
        if message.entries:
            self._index = message.entries[-1].Index
