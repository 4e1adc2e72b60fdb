"""Codecs for etcd's two peer streams.

The "message" stream (rafthttp/msg_codec.go) is a sequence of length-prefixed
raftpb.Messages. In the "msgappv2" stream (rafthttp/msgappv2_codec.go), each message
starts with a type byte:

    0  link heartbeat, with no payload
    1  entries that follow the previous message: a count, the length-prefixed
       raftpb.Entry values, and the commit index
    2  a length-prefixed raftpb.Message

All integers are 64-bit big-endian. etcd accepts type 2 at any time, so we decode type 1
but never send it.
"""

from __future__ import annotations

from collections.abc import Generator
from struct import Struct
from typing import TypeVar

from google.protobuf.message import DecodeError

from revstore.interfaces.consensus import MessageType
from revstore.proto import raft_pb2
from revstore.proto.varint import varint
from revstore_net.errors import ProtocolError, size_error

T = TypeVar("T")
_Parser = Generator[int | bytes, bytes, T]
"""Yields either a complete message or the number of bytes it needs next."""

UINT64 = Struct(">Q")
HEARTBEAT, ENTRIES, MESSAGE = range(3)

IDLE_MESSAGE = b"\x08" + varint(MessageType.HEARTBEAT)
"""The "message" stream's heartbeat: a message with no sender or recipient."""


class MessageStream:
    """Codec for the "message" stream."""

    path = "/raft/stream/message/"
    heartbeat = UINT64.pack(len(IDLE_MESSAGE)) + IDLE_MESSAGE

    def __init__(self, local: int, remote: int, message_bytes_max: int) -> None:
        self._local = local
        self._remote = remote
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray()
        self._parser = self._read()
        self._needed: int = next(self._parser)  # type: ignore[assignment] # an int

    @staticmethod
    def frame(payload: bytes) -> bytes:
        """Encode one message."""
        return UINT64.pack(len(payload)) + payload

    def feed(self, data: bytes) -> list[bytes]:
        """Consume bytes and return any completed messages. Raises: ProtocolError."""
        self._buffer += data
        messages: list[bytes] = []
        position = 0
        while len(self._buffer) - position >= self._needed:
            end = position + self._needed
            step = self._parser.send(bytes(self._buffer[position:end]))
            position = end
            while isinstance(step, bytes):
                messages.append(step)
                step = next(self._parser)
            self._needed = step
        del self._buffer[:position]
        return messages

    def _read(self) -> _Parser[None]:
        while True:
            payload = yield from self._read_block()
            if payload != IDLE_MESSAGE:
                yield payload

    def _read_uint64(self) -> _Parser[int]:
        value: int = UINT64.unpack((yield UINT64.size))[0]
        return value

    def _read_block(self) -> _Parser[bytes]:
        size = yield from self._read_uint64()
        if size > self._message_bytes_max:
            raise size_error("message", size, self._message_bytes_max)
        return (yield size)


class AppendStream(MessageStream):
    """Codec for the "msgappv2" stream."""

    path = "/raft/stream/msgapp/"
    heartbeat = bytes((HEARTBEAT,))

    _last_message = b""
    """The last type 2 message, kept until its log position is needed."""
    _term = _index = 0
    """The log position that the next type 1 message continues from."""

    @staticmethod
    def frame(payload: bytes) -> bytes:
        return b"\x02" + UINT64.pack(len(payload)) + payload

    def _read(self) -> _Parser[None]:
        while True:
            kind = (yield 1)[0]
            if kind == MESSAGE:
                self._last_message = yield from self._read_block()
                yield self._last_message
            elif kind == ENTRIES:
                yield (yield from self._read_entries())
            elif kind != HEARTBEAT:
                raise ProtocolError(f"unknown message type {kind}")

    def _read_entries(self) -> _Parser[bytes]:
        """Expand a type 1 message into the equivalent raftpb.Message."""
        self._update_position()
        count = yield from self._read_uint64()
        parts = [
            b"\x08" + varint(MessageType.APP),
            b"\x10" + varint(self._local) + b"\x18" + varint(self._remote),
            b"\x20" + varint(self._term) + b"\x28" + varint(self._term),
            b"\x30" + varint(self._index),
        ]
        size = 0
        for _ in range(count):
            entry = yield from self._read_block()
            size += len(entry)
            if size > self._message_bytes_max:
                raise size_error("message", size, self._message_bytes_max)
            parts += (b"\x3a" + varint(len(entry)), entry)
        self._index += count
        parts.append(b"\x40" + varint((yield from self._read_uint64())))
        return b"".join(parts)

    def _update_position(self) -> None:
        if not self._last_message:
            return
        try:
            message = raft_pb2.Message.FromString(self._last_message)
        except DecodeError as exc:
            raise ProtocolError(f"cannot decode message: {exc}") from exc
        self._last_message = b""
        self._term, self._index = message.term, message.index
        if message.entries:
            self._index = message.entries[-1].Index
