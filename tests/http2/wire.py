"""A scripted HTTP/2 peer, with helpers to build and parse frames."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, cast

import hpack
import msgspec

from revstore_http2 import ClientConnection, Connection, Limits, ServerConnection
from revstore_http2.codes import PREFACE, ErrorCode, Flag, FrameType
from revstore_http2.events import ConnectionFailed, Event, Route

UNARY, STREAM, REJECTED = "/t.S/Single", "/t.S/Stream", "/t.S/Refused"
ROUTES = {
    UNARY: Route("single", single=True),
    STREAM: Route("stream"),
    REJECTED: Route(refusal=(12, "unknown method Refused for service t.S")),
}
END, ACK = Flag.END_STREAM, Flag.ACK
END_HEADERS = Flag.END_HEADERS

Pair = tuple[str, str]


def route(path: str) -> Route:
    """Return the test route for a path."""
    return ROUTES.get(path, Route(refusal=(12, f"no {path}")))


class Frame(msgspec.Struct, frozen=True):
    """A parsed frame."""

    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def code(self) -> int:
        """The error code of RST_STREAM or GOAWAY."""
        return int.from_bytes(
            self.payload[-4:][:4] if self.kind == 3 else self.payload[4:8]
        )


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Encode a frame without validating it."""
    head = len(payload).to_bytes(3, "big") + bytes((kind, flags))
    return head + stream_id.to_bytes(4, "big") + payload


def parse_frames(data: bytes) -> list[Frame]:
    """Parse a sequence of complete frames."""
    frames = []
    position = 0
    while position < len(data):
        assert len(data) - position >= 9, "a frame is truncated"
        length = int.from_bytes(data[position : position + 3], "big")
        end = position + 9 + length
        assert end <= len(data), "a frame is truncated"
        stream_id = int.from_bytes(data[position + 5 : position + 9], "big")
        kind, flags = data[position + 3], data[position + 4]
        frames.append(Frame(kind, flags, stream_id, data[position + 9 : end]))
        position = end
    return frames


def message(body: bytes, compressed: int = 0) -> bytes:
    """A gRPC message with its prefix."""
    return bytes((compressed,)) + len(body).to_bytes(4, "big") + body


def settings(*values: tuple[int, int]) -> bytes:
    """A SETTINGS frame."""
    body = b"".join(k.to_bytes(2, "big") + v.to_bytes(4, "big") for k, v in values)
    return frame(FrameType.SETTINGS, 0, 0, body)


def window(stream_id: int, count: int) -> bytes:
    """A WINDOW_UPDATE frame."""
    return frame(FrameType.WINDOW_UPDATE, 0, stream_id, count.to_bytes(4, "big"))


def rst(stream_id: int, code: int = ErrorCode.CANCEL) -> bytes:
    """A RST_STREAM frame."""
    return frame(FrameType.RST_STREAM, 0, stream_id, code.to_bytes(4, "big"))


def ping(payload: bytes = b"12345678", flags: int = 0) -> bytes:
    """A PING frame."""
    return frame(FrameType.PING, flags, 0, payload)


def data(stream_id: int, body: bytes, flags: int = 0) -> bytes:
    """A DATA frame."""
    return frame(FrameType.DATA, flags, stream_id, body)


class Wire:
    """Drives the connection under test."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.now = 0.0
        self.events: list[Event] = []
        self.encoder = hpack.Encoder()
        self.decoder = hpack.Decoder()

    def feed(self, *pieces: bytes) -> list[Event]:
        """Deliver the pieces in a single read and return the events."""
        events = self.connection.receive(b"".join(pieces), self.now)
        self.events += events
        return events

    def tick(self, now: float) -> list[Event]:
        """Advance the clock and return the events."""
        self.now = now
        events = self.connection.tick(now)
        self.events += events
        return events

    def output(self) -> bytes:
        """Drain and return the pending output."""
        pieces: list[bytes] = []
        while chunks := self.connection.output():
            pieces += chunks
        return b"".join(pieces)

    def frames(self) -> list[Frame]:
        """Drain the pending output and parse it into frames."""
        return parse_frames(self.output())

    def skip(self) -> None:
        """Discard the output, keeping the HPACK decoder in sync."""
        for f in self.frames():
            if f.kind == FrameType.HEADERS:
                self.decode(f.payload)

    def decode(self, block: bytes) -> list[Pair]:
        """Decode a header block. Call once per block, in order."""
        pairs = cast("Iterable[tuple[Any, Any]]", self.decoder.decode(block))
        return [(str(name), str(value)) for name, value in pairs]

    def head(
        self, stream_id: int, fields: Sequence[Pair], flags: int = END_HEADERS
    ) -> bytes:
        """A HEADERS frame."""
        return frame(FrameType.HEADERS, flags, stream_id, self.encoder.encode(fields))

    def goaway(self) -> Frame:
        """Assert that the last frame sent is GOAWAY, and return it."""
        frames = self.frames()
        assert frames, "nothing was sent"
        assert frames[-1].kind == FrameType.GOAWAY, frames[-1]
        return frames[-1]

    def resets(self) -> dict[int, int]:
        """Return the RST_STREAM codes in the output, by stream id."""
        return {
            f.stream_id: f.code for f in self.frames() if f.kind == FrameType.RST_STREAM
        }

    def must_fail(self, code: ErrorCode, *pieces: bytes) -> ConnectionFailed:
        """Assert that the input causes a connection error with this code."""
        events = self.feed(*pieces)
        failed = [event for event in events if isinstance(event, ConnectionFailed)]
        assert failed, f"the connection is still open: {events}"
        assert failed[0].code == code, failed[0]
        assert self.goaway().code == code
        assert self.connection.over
        assert self.feed(b"anything") == []
        return failed[0]

    def must_reset(
        self, stream_id: int, code: ErrorCode, *pieces: bytes
    ) -> list[Event]:
        """Assert that the input resets the stream but not the connection."""
        events = self.feed(*pieces)
        assert self.resets().get(stream_id) == code, events
        assert not self.connection.over
        return events


def call_fields(path: str = UNARY, *more: Pair) -> list[Pair]:
    """Return the request headers for a call."""
    return [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "127.0.0.1:2379"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        *more,
    ]


class ServerWire(Wire):
    """A server connection with a scripted client."""

    connection: ServerConnection

    def __init__(self, limits: Limits | None = None, *, handshake: bool = True) -> None:
        super().__init__(ServerConnection(route, limits, now=0.0))
        self.next_stream = 1
        if handshake:
            self.feed(PREFACE, settings(), frame(FrameType.SETTINGS, ACK, 0))
            self.output()

    def next_id(self) -> int:
        """Allocate a stream id."""
        self.next_stream += 2
        return self.next_stream - 2

    def call(self, path: str, body: bytes = b"x", *more: Pair) -> tuple[int, bytes]:
        """Build a unary call and return its stream id and bytes."""
        stream_id = self.next_id()
        head = self.head(stream_id, call_fields(path, *more))
        return stream_id, head + data(stream_id, message(body), END)

    def request(self, path: str = UNARY, body: bytes = b"x", *more: Pair) -> int:
        """Deliver a unary call and return its stream id."""
        stream_id, sent = self.call(path, body, *more)
        self.feed(sent)
        return stream_id

    def start(self, path: str = STREAM, *more: Pair) -> int:
        """Start a call, leave it open and return its stream id."""
        stream_id = self.next_id()
        self.feed(self.head(stream_id, call_fields(path, *more)))
        return stream_id

    def response(self, stream_id: int) -> tuple[list[Pair], bytes, list[Pair]]:
        """Drain the output and return a response's headers, body and trailers."""
        return parse_response(self, self.frames(), stream_id)


def parse_response(
    wire: Wire, frames: Iterable[Frame], stream_id: int
) -> tuple[list[Pair], bytes, list[Pair]]:
    """Extract one stream's headers, body and trailers from the frames."""
    blocks: list[list[Pair]] = []
    content = b""
    ended = False
    for f in frames:
        if f.kind == FrameType.HEADERS:
            pairs = wire.decode(f.payload)
        if f.stream_id != stream_id or ended:
            continue
        if f.kind == FrameType.DATA:
            content += f.payload
        elif f.kind == FrameType.HEADERS:
            blocks.append(pairs)
        ended = f.kind in (0, 1) and bool(f.flags & END)
    assert ended, f"incomplete response on stream {stream_id}"
    head = blocks[0]
    return head, content, blocks[1] if len(blocks) > 1 else []


class ClientWire(Wire):
    """A client connection with a scripted server."""

    connection: ClientConnection

    def __init__(self, limits: Limits | None = None, *, handshake: bool = True) -> None:
        super().__init__(ClientConnection("h:1", limits, now=0.0))
        if handshake:
            self.feed(settings(), frame(FrameType.SETTINGS, ACK, 0))
            sent = self.output()
            assert sent.startswith(PREFACE)
