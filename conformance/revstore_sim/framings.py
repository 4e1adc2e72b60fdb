"""Applies the real transports' framing to simulated links.

The seed picks one of ``FRAMINGS`` for each link. Add new sans-I/O framings there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from revstore.errors import TransportError
from revstore_grpc.peer_wire import (
    LANE_PATH,
    PEER_FRAME_BYTES_MAX,
    Inbox,
    Outbox,
    Ping,
    read_lane,
)
from revstore_http2.client import ClientConnection
from revstore_http2.connection import Connection
from revstore_http2.events import MessageReceived, Route, StreamStarted
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from revstore_tcp.framing import (
    MAGIC,
    Assembler,
    FrameReader,
    FrameWriter,
    RecordType,
    parse_records,
    split,
)

PEER_LIMITS = Limits(
    message_bytes_max=PEER_FRAME_BYTES_MAX,
    frame_bytes_max=PEER_FRAME_BYTES_MAX,
    stream_window_bytes=4 * PEER_FRAME_BYTES_MAX,
)
MESSAGE_BYTES_MAX = 1 << 30
_MESSAGE = int(RecordType.MESSAGE)


class Framing(Protocol):
    """The encoder and decoder for one connection."""

    detects_corruption: bool
    """True if flipped bits are detected. Other transports rely on TCP and TLS
    checksums, so no bits are flipped for them.
    """

    def add(self, payload: bytes) -> None:
        """Queue a payload on the sending end."""

    def take(self) -> bytes:
        """Return all queued payloads, encoded."""

    def feed(self, data: bytes) -> list[bytes]:
        """Receive bytes and return complete payloads. Raises: TransportError."""


class TcpFraming:
    """The "tcp" transport's framing: greeting, records, frames, checksums."""

    detects_corruption = True

    def __init__(self) -> None:
        self._writer = FrameWriter()
        self._greeting = MAGIC
        self._reader = FrameReader(greeting=True)
        self._assembler = Assembler()

    def add(self, payload: bytes) -> None:
        for record in split(_MESSAGE, 0, payload):
            self._writer.add(record)

    def take(self) -> bytes:
        data = self._greeting + self._writer.take()
        self._greeting = b""
        return data

    def feed(self, data: bytes) -> list[bytes]:
        payloads = []
        for body in self._reader.feed(data):
            for kind, flags, stream, part in parse_records(body):
                if kind != _MESSAGE:
                    raise TransportError(f"unexpected record type {kind}")
                message = self._assembler.add(kind, flags, stream, part)
                if message is not None:
                    payloads.append(message)
        return payloads


class GrpcFraming:
    """The "grpc" transport's framing: lane frames inside an HTTP/2 call.

    The server's output (settings, window updates) arrives immediately.
    """

    detects_corruption = False

    def __init__(self) -> None:
        self._client = ClientConnection("member", PEER_LIMITS, now=0.0)
        self._server = ServerConnection(lambda path: Route(), PEER_LIMITS, now=0.0)
        self._call = self._client.call(LANE_PATH)
        self._outbox = Outbox()
        self._inbox = Inbox(MESSAGE_BYTES_MAX)

    def add(self, payload: bytes) -> None:
        self._outbox.add(payload)

    def take(self) -> bytes:
        """See ``Framing``; data that exceeds the window is sent later."""
        while (frame := self._outbox.next_frame()) is not None:
            self._client.send(self._call, frame)
        return _output(self._client)

    def feed(self, data: bytes) -> list[bytes]:
        payloads: list[bytes] = []
        for event in self._server.receive(data, 0.0):
            if isinstance(event, MessageReceived):
                payloads += self._payloads(event.message)
            elif not isinstance(event, StreamStarted):
                raise TransportError(f"unexpected event on the server end: {event}")
        for event in self._client.receive(_output(self._server), 0.0):
            raise TransportError(f"unexpected event on the client end: {event}")
        return payloads

    def _payloads(self, message: bytes) -> list[bytes]:
        frame = read_lane(message)
        if isinstance(frame, Ping):
            raise TransportError("unexpected ping")
        return self._inbox.payloads(frame)


def _output(connection: Connection) -> bytes:
    pieces: list[bytes | memoryview] = []
    while more := connection.output():
        pieces += more
    return b"".join(pieces)


NO_FRAMING = "none"
"""Selects a connectionless link, on which payloads may be reordered or duplicated."""

FRAMINGS: Mapping[str, Callable[[], Framing]] = {"tcp": TcpFraming, "grpc": GrpcFraming}
