"""A scripted HTTP/2 peer, with helpers to build and parse frames."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, TypeVar, cast

import hpack
import msgspec

from revstore_http2.client import ClientConnection
from revstore_http2.codes import PREFACE, ErrorCode, Flag, FrameType
from revstore_http2.connection import Connection
from revstore_http2.events import ConnectionFailed, Event, Route
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection

UNARY, STREAM, REJECTED = "/t.S/Single", "/t.S/Stream", "/t.S/Refused"
ROUTES = {
    UNARY: Route("single", single=True),
    STREAM: Route("stream"),
    REJECTED: Route(rejection=(12, "unknown method Refused for service t.S")),
}
END, ACK = Flag.END_STREAM, Flag.ACK
END_HEADERS = Flag.END_HEADERS

END_BOTH = END | END_HEADERS
HEAD = [(":status", "200"), ("content-type", "application/grpc")]
OK = [("grpc-status", "0")]

Pair = tuple[str, str]
E = TypeVar("E", bound=Event)


def route(path: str) -> Route:
    return ROUTES.get(path, Route(rejection=(12, f"no {path}")))


class Frame(msgspec.Struct, frozen=True):
    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def code(self) -> int:
        """The error code in RST_STREAM or GOAWAY."""
        return self.number if self.kind == 3 else int.from_bytes(self.payload[4:8])

    @property
    def number(self) -> int:
        """The increment in WINDOW_UPDATE, or the last stream id in GOAWAY."""
        return int.from_bytes(self.payload[:4])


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
    """Add the gRPC length prefix."""
    return bytes((compressed,)) + len(body).to_bytes(4, "big") + body


def settings(*values: tuple[int, int]) -> bytes:
    body = b"".join(k.to_bytes(2, "big") + v.to_bytes(4, "big") for k, v in values)
    return frame(FrameType.SETTINGS, 0, 0, body)


def window(stream_id: int, count: int) -> bytes:
    return frame(FrameType.WINDOW_UPDATE, 0, stream_id, count.to_bytes(4, "big"))


def rst(stream_id: int, code: int = ErrorCode.CANCEL) -> bytes:
    return frame(FrameType.RST_STREAM, 0, stream_id, code.to_bytes(4, "big"))


def ping(payload: bytes = b"12345678", flags: int = 0) -> bytes:
    return frame(FrameType.PING, flags, 0, payload)


def data(stream_id: int, body: bytes, flags: int = 0) -> bytes:
    return frame(FrameType.DATA, flags, stream_id, body)


def split(content: bytes, size: int) -> list[bytes]:
    return [content[start : start + size] for start in range(0, len(content), size)]


def flush(connection: Connection) -> bytes:
    """Drain and return a connection's pending output."""
    return b"".join(b"".join(chunks) for chunks in iter(connection.output, []))


def types(events: list[Event]) -> list[type[Event]]:
    return [type(event) for event in events]


def select(kind: type[E], events: list[Event]) -> list[E]:
    return [event for event in events if isinstance(event, kind)]


class Wire:
    """Drives the connection under test."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.now = 0.0
        self.encoder = hpack.Encoder()
        self.decoder = hpack.Decoder()

    def feed(self, *pieces: bytes) -> list[Event]:
        """Deliver the pieces in a single read and return the events."""
        return self.connection.receive(b"".join(pieces), self.now)

    def expect(self, kind: type[E], *pieces: bytes) -> E:
        """Assert that the input produces exactly one event, and return it."""
        (event,) = self.feed(*pieces)
        assert isinstance(event, kind)
        return event

    def must_ignore(self, *pieces: bytes) -> None:
        assert self.feed(*pieces) == []
        assert self.output() == b""

    def configure(self, *values: tuple[int, int]) -> None:
        """Send SETTINGS and discard the output."""
        self.feed(settings(*values))
        self.output()

    def tick(self, now: float) -> list[Event]:
        """Advance the clock and return the events."""
        self.now = now
        return self.connection.tick(now)

    def output(self) -> bytes:
        return flush(self.connection)

    def frames(self, kind: int | None = None) -> list[Frame]:
        """Drain the output and return its frames, optionally filtered by type."""
        return [f for f in parse_frames(self.output()) if kind in (None, f.kind)]

    def data_sizes(self) -> list[int]:
        return [len(f.payload) for f in self.frames(FrameType.DATA)]

    def credit(self) -> Counter[int]:
        """Return the total WINDOW_UPDATE increments by stream id."""
        credit: Counter[int] = Counter()
        for f in self.frames(FrameType.WINDOW_UPDATE):
            credit[f.stream_id] += f.number
        return credit

    def skip(self) -> None:
        """Discard the output, keeping the HPACK decoder in sync."""
        for f in self.frames(FrameType.HEADERS):
            self.decode(f.payload)

    def decode(self, block: bytes) -> list[Pair]:
        """Decode a header block. Call once per block, in order."""
        pairs = cast("Iterable[tuple[Any, Any]]", self.decoder.decode(block))
        return [(str(name), str(value)) for name, value in pairs]

    def head(
        self, stream_id: int, fields: Sequence[Pair], flags: int = END_HEADERS
    ) -> bytes:
        return frame(FrameType.HEADERS, flags, stream_id, self.encoder.encode(fields))

    def goaway(self) -> Frame:
        """Assert that the last frame sent is GOAWAY, and return it."""
        last = self.frames()[-1]
        assert last.kind == FrameType.GOAWAY, last
        return last

    def resets(self) -> dict[int, int]:
        """Return the RST_STREAM codes in the output, by stream id."""
        return {f.stream_id: f.code for f in self.frames(FrameType.RST_STREAM)}

    def must_fail(self, code: ErrorCode, *pieces: bytes) -> ConnectionFailed:
        """Assert that the input causes a connection error with this code."""
        (failure,) = select(ConnectionFailed, self.feed(*pieces))
        assert failure.code == code, failure
        assert self.goaway().code == code
        assert self.connection.closed
        assert self.feed(b"anything") == []
        return failure

    def must_reset(
        self, stream_id: int, code: ErrorCode, *pieces: bytes
    ) -> list[Event]:
        """Assert that the input resets the stream but not the connection."""
        events = self.feed(*pieces)
        assert self.resets().get(stream_id) == code, events
        assert not self.connection.closed
        return events


def call_fields(path: str = UNARY, *extra_fields: Pair) -> list[Pair]:
    return [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "127.0.0.1:2379"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        *extra_fields,
    ]


class ServerWire(Wire):
    """A server connection with a scripted client."""

    connection: ServerConnection

    def __init__(self, *, handshake: bool = True, **limits: Any) -> None:
        super().__init__(ServerConnection(route, Limits(**limits), now=0.0))
        self.next_stream = 1
        if handshake:
            self.feed(PREFACE, settings(), frame(FrameType.SETTINGS, ACK, 0))
            self.output()

    def next_id(self) -> int:
        self.next_stream += 2
        return self.next_stream - 2

    def call(
        self, path: str = UNARY, body: bytes = b"x", *extra_fields: Pair
    ) -> tuple[int, bytes]:
        """Build a unary call and return its stream id and bytes."""
        stream_id = self.next_id()
        head = self.head(stream_id, call_fields(path, *extra_fields))
        return stream_id, head + data(stream_id, message(body), END)

    def request(
        self, path: str = UNARY, body: bytes = b"x", *extra_fields: Pair
    ) -> int:
        """Deliver a unary call and return its stream id."""
        stream_id, sent = self.call(path, body, *extra_fields)
        self.feed(sent)
        return stream_id

    def start(self, path: str = STREAM, *extra_fields: Pair) -> int:
        """Start a call, leave it open and return its stream id."""
        stream_id = self.next_id()
        self.feed(self.head(stream_id, call_fields(path, *extra_fields)))
        return stream_id

    def round_trip(self, response: bytes = b"x") -> int:
        """Deliver a unary call, reply to it and return its stream id."""
        stream_id = self.request()
        self.connection.reply(stream_id, response)
        return stream_id

    def response(
        self, stream_id: int, frames: list[Frame] | None = None
    ) -> tuple[list[Pair], bytes, list[Pair]]:
        """Return a response's headers, body and trailers."""
        blocks, content, ended = [], b"", False
        for f in frames or self.frames():
            pairs = self.decode(f.payload) if f.kind == FrameType.HEADERS else []
            if f.stream_id != stream_id or ended:
                continue
            if f.kind == FrameType.DATA:
                content += f.payload
            elif f.kind == FrameType.HEADERS:
                blocks.append(pairs)
            ended = f.kind in (0, 1) and bool(f.flags & END)
        assert ended, f"incomplete response on stream {stream_id}"
        return blocks[0], content, blocks[1] if len(blocks) > 1 else []

    def status(
        self, stream_id: int, frames: list[Frame] | None = None
    ) -> tuple[int, int, str]:
        """Return a trailers-only response's HTTP status, gRPC status and message."""
        head = dict(self.response(stream_id, frames)[0])
        return int(head[":status"]), int(head["grpc-status"]), head["grpc-message"]


class ClientWire(Wire):
    """A client connection with a scripted server."""

    connection: ClientConnection

    def __init__(self, *, handshake: bool = True, **limits: Any) -> None:
        super().__init__(ClientConnection("h:1", Limits(**limits), now=0.0))
        if handshake:
            self.feed(settings(), frame(FrameType.SETTINGS, ACK, 0))
            assert self.output().startswith(PREFACE)
