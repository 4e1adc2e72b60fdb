"""RFC 9113, section 6: frame definitions and their error cases.

Tests target the server unless stated otherwise.
"""

from __future__ import annotations

import pytest

from revstore_http2 import ErrorCode, Limits
from revstore_http2.codes import PREFACE, FrameType, Setting
from revstore_http2.events import GoingAway, PingAnswered, PingReceived, Request
from tests.http2.wire import (
    ACK,
    END,
    STREAM,
    UNARY,
    ClientWire,
    ServerWire,
    call_fields,
    data,
    frame,
    message,
    ping,
    rst,
    settings,
    window,
)

UINT32_MAX = (1 << 32) - 1
WINDOW_MAX = (1 << 31) - 1


def test_6_1_data_on_stream_zero() -> None:
    """6.1: DATA on stream 0 is PROTOCOL_ERROR."""
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, data(0, b"x"))


@pytest.mark.parametrize("payload", [b"", b"\x01", b"\x05abcd", b"\xff" + bytes(100)])
def test_6_1_excessive_padding(wire: ServerWire, payload: bytes) -> None:
    """6.1, 6.2: padding as long as its frame is PROTOCOL_ERROR."""
    stream_id = wire.start(STREAM)
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, frame(0, 0x08, stream_id, payload))
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(1, 0x0C, 1, payload))


@pytest.mark.parametrize("pad", [0, 1, 255])
def test_6_1_padding_is_stripped(wire: ServerWire, pad: int) -> None:
    """6.1, 6.2: padding is stripped, but counts toward flow control (6.9.1)."""
    stream_id = wire.next_id()
    block = wire.encoder.encode(call_fields())
    padding = bytes(pad)
    head = frame(1, 0x0C, stream_id, bytes((pad,)) + block + padding)
    body = frame(0, 0x09, stream_id, bytes((pad,)) + message(b"abc") + padding)
    (event,) = wire.feed(head, body)
    assert isinstance(event, Request)
    assert event.message == b"abc"


def test_6_2_headers_on_stream_zero(wire: ServerWire) -> None:
    """6.2: HEADERS on stream 0 is PROTOCOL_ERROR."""
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, wire.head(0, call_fields()))


def test_6_2_headers_too_short_for_their_flags() -> None:
    """6.2: HEADERS without room for its priority is FRAME_SIZE_ERROR."""
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(1, 0x24, 1, bytes(4)))


@pytest.mark.parametrize(
    "other",
    [
        ping(),
        settings(),
        data(1, b"x"),
        frame(FrameType.CONTINUATION, 4, 3),
        frame(99, 0, 0),
        window(0, 1),
        frame(FrameType.HEADERS, 4, 1),
    ],
)
def test_6_2_interrupted_header_block(wire: ServerWire, other: bytes) -> None:
    """6.2, 6.10: only CONTINUATION on the same stream may follow a partial block."""
    head = wire.head(1, call_fields(), 0)
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, head, other)


def test_6_3_priority() -> None:
    """6.3: PRIORITY on stream 0 is PROTOCOL_ERROR; a bad length is a stream error."""
    priority = FrameType.PRIORITY
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(priority, 0, 0, bytes(5)))
    wire = ServerWire()
    stream_id = wire.start(STREAM)
    sent = frame(priority, 0, stream_id, bytes(4))
    wire.must_reset(stream_id, ErrorCode.FRAME_SIZE_ERROR, sent)


def test_6_4_rst_stream(wire: ServerWire) -> None:
    """6.4: RST_STREAM needs 4 bytes and a stream that was opened."""
    stream_id = wire.start(STREAM)
    wire.must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(3, 0, stream_id, bytes(3)))
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, rst(0))


def test_6_5_settings_are_acknowledged() -> None:
    """6.5, 6.5.3: each SETTINGS is acknowledged, unknown parameters are ignored."""
    for wire in (ServerWire(), ClientWire()):
        wire.feed(settings((0xABCD, UINT32_MAX), (Setting.MAX_CONCURRENT_STREAMS, 0)))
        (ack,) = wire.frames()
        assert (ack.kind, ack.flags, ack.payload) == (4, ACK, b"")


def test_6_5_3_settings_are_acknowledged_before_they_are_used(wire: ServerWire) -> None:
    """6.5.3: DATA unblocked by a larger window is sent after the ack.

    Regression: gRPC's C core counts DATA against the old window until the ack arrives.
    """
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, bytes(60_000))
    wire.connection.send(stream_id, bytes(20_000))
    wire.feed(window(0, 100_000))
    wire.output()
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 100_000)))
    assert [f.kind for f in wire.frames()][:2] == [4, 0]


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (frame(4, 0, 1), ErrorCode.PROTOCOL_ERROR),
        (frame(4, ACK, 0, bytes(6)), ErrorCode.FRAME_SIZE_ERROR),
        (frame(4, 0, 0, bytes(5)), ErrorCode.FRAME_SIZE_ERROR),
        (frame(4, 0, 0, bytes(7)), ErrorCode.FRAME_SIZE_ERROR),
        (settings((Setting.ENABLE_PUSH, 2)), ErrorCode.PROTOCOL_ERROR),
        (
            settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX + 1)),
            ErrorCode.FLOW_CONTROL_ERROR,
        ),
        (settings((Setting.MAX_FRAME_SIZE, 16_383)), ErrorCode.PROTOCOL_ERROR),
        (settings((Setting.MAX_FRAME_SIZE, 1 << 24)), ErrorCode.PROTOCOL_ERROR),
    ],
)
def test_6_5_invalid_settings(sent: bytes, code: ErrorCode) -> None:
    """6.5, 6.5.2: both roles reject invalid SETTINGS."""
    ServerWire().must_fail(code, sent)
    ClientWire().must_fail(code, sent)


def test_6_5_2_enable_push() -> None:
    """6.5.2: ENABLE_PUSH=1 is PROTOCOL_ERROR from a server, but valid from a client."""
    ClientWire().must_fail(ErrorCode.PROTOCOL_ERROR, settings((Setting.ENABLE_PUSH, 1)))
    wire = ServerWire()
    assert wire.feed(settings((Setting.ENABLE_PUSH, 1))) == []
    assert not wire.connection.over


def test_6_5_2_smaller_table_with_larger_window(wire: ServerWire) -> None:
    """6.5.2: trailers unblocked by SETTINGS respect the table size in that frame."""
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 0)))
    wire.output()
    stream_id = wire.request()
    wire.connection.reply(stream_id, b"x")
    frames = wire.frames()
    both = (Setting.INITIAL_WINDOW_SIZE, 100), (Setting.HEADER_TABLE_SIZE, 0)
    wire.feed(settings(*both))
    wire.decode(frames[0].payload)
    wire.decoder.max_allowed_table_size = 0
    assert wire.decode(wire.frames()[-1].payload) == [("grpc-status", "0")]


@pytest.mark.parametrize("size", [0, 100, 4095])
def test_6_5_2_client_shrinks_header_table(size: int) -> None:
    """6.5.2, 4.3.1: a smaller table is signaled in the next block and respected."""
    for before in range(3):
        wire = ServerWire()
        for turn in range(before + 3):
            if turn == before:
                wire.feed(settings((Setting.HEADER_TABLE_SIZE, size)))
                wire.output()
                wire.decoder.max_allowed_table_size = size
            stream_id = wire.request()
            wire.connection.reply(stream_id, b"x")
            head, _, trailers = wire.response(stream_id)
            assert head == [(":status", "200"), ("content-type", "application/grpc")]
            assert trailers == [("grpc-status", "0")]


def test_6_5_2_larger_frames_are_used(wire: ServerWire) -> None:
    """6.5.2: the server uses the client's larger MAX_FRAME_SIZE."""
    large = (Setting.MAX_FRAME_SIZE, 1 << 20), (Setting.INITIAL_WINDOW_SIZE, 1 << 20)
    wire.feed(settings(*large), window(0, 1 << 20))
    wire.output()
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, bytes(500_000))
    assert [len(f.payload) for f in wire.frames() if f.kind == 0] == [500_005]


def test_6_5_3_settings_timeout() -> None:
    """6.5.3: the connection closes if SETTINGS is not acknowledged in time."""
    wire = ServerWire(Limits(settings_timeout_s=20), handshake=False)
    wire.feed(PREFACE, settings())
    assert wire.tick(19.9) == []
    assert wire.connection.next_tick() == 20.0
    wire.tick(20.0)
    assert wire.goaway().code == ErrorCode.SETTINGS_TIMEOUT


def test_6_6_push_promise() -> None:
    """6.6, 8.4: PUSH_PROMISE is PROTOCOL_ERROR in either direction."""
    promise = frame(FrameType.PUSH_PROMISE, 4, 1, bytes(8))
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, promise)
    ClientWire().must_fail(ErrorCode.PROTOCOL_ERROR, promise)


def test_6_7_ping(wire: ServerWire) -> None:
    """6.7: a PING ack echoes the payload and is not itself acknowledged."""
    wire.feed(ping(b"abcdefgh"))
    (ack,) = wire.frames()
    assert (ack.kind, ack.flags, ack.payload) == (6, ACK, b"abcdefgh")
    wire.connection.ping(b"question")
    assert wire.frames()[0].payload == b"question"
    (event,) = wire.feed(ping(b"question", ACK))
    assert isinstance(event, PingAnswered)
    assert wire.output() == b""


def test_6_7_delayed_response_to_pings() -> None:
    """A shell may delay the responses to pings; all are sent together."""
    wire = ServerWire(Limits(delay_ping_responses=True))
    (event,) = wire.feed(ping(b"abcdefgh"), ping(b"ijklmnop"))
    assert isinstance(event, PingReceived)
    assert wire.output() == b""
    wire.connection.answer_pings()
    payloads = [(f.flags, f.payload) for f in wire.frames()]
    assert payloads == [(ACK, b"abcdefgh"), (ACK, b"ijklmnop")]
    (event,) = wire.feed(ping(b"qrstuvwx"))
    assert isinstance(event, PingReceived)


def test_6_7_invalid_ping() -> None:
    """6.7: PING on a stream is PROTOCOL_ERROR; a bad length is FRAME_SIZE_ERROR."""
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(6, 0, 1, bytes(8)))
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(6, 0, 0, bytes(7)))


def test_6_8_goaway(wire: ServerWire) -> None:
    """6.8: GOAWAY is reported; it is an error if truncated or sent on a stream."""
    (event,) = wire.feed(frame(7, 0, 0, bytes(4) + bytes(3) + b"\x0bwhy"))
    assert isinstance(event, GoingAway)
    assert (event.code, event.reason) == (ErrorCode.ENHANCE_YOUR_CALM, "why")
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(7, 0, 1, bytes(8)))
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(7, 0, 0, bytes(7)))


def test_6_8_goaway_last_stream_id(wire: ServerWire) -> None:
    """6.8: our GOAWAY carries the id of the last processed stream."""
    for _ in range(3):
        wire.start(STREAM)
    wire.feed(data(0, b""))
    assert int.from_bytes(wire.goaway().payload[:4], "big") == 5


def test_6_9_invalid_window_update() -> None:
    """6.9: a bad length is FRAME_SIZE_ERROR; a zero increment is PROTOCOL_ERROR."""
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(8, 0, 0, bytes(3)))
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, window(0, 0))
    wire = ServerWire()
    stream_id = wire.start(STREAM)
    wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, window(stream_id, 0))


def test_6_9_1_window_overflow() -> None:
    """6.9.1: a stream or connection window over 2^31-1 is FLOW_CONTROL_ERROR."""
    ServerWire().must_fail(ErrorCode.FLOW_CONTROL_ERROR, window(0, WINDOW_MAX))
    for path in (STREAM, UNARY):
        wire = ServerWire()
        stream_id = wire.request(path)
        code = ErrorCode.FLOW_CONTROL_ERROR
        wire.must_reset(stream_id, code, window(stream_id, WINDOW_MAX))
    wire = ServerWire()
    assert wire.feed(window(0, WINDOW_MAX - 65_535)) == []
    assert not wire.connection.over


def test_6_9_1_stream_window_exceeded() -> None:
    """6.9.1: DATA beyond a stream's window resets it with FLOW_CONTROL_ERROR."""
    wire = ServerWire(Limits(stream_window_bytes=1000))
    stream_id = wire.start(STREAM)
    wire.connection.hold(stream_id)
    wire.feed(data(stream_id, message(bytes(900))))
    assert wire.output() == b""
    sent = data(stream_id, message(bytes(91)))
    wire.must_reset(stream_id, ErrorCode.FLOW_CONTROL_ERROR, sent)


def test_6_9_1_connection_window_exceeded() -> None:
    """6.9.1: DATA beyond the connection window closes the connection."""
    limits = Limits(
        connection_window_bytes=100_000,
        stream_window_bytes=1 << 20,
        message_bytes_max=1 << 20,
    )
    wire = ServerWire(limits)
    stream_id = wire.start(STREAM)
    body = message(bytes(200_000))
    sent = [data(stream_id, body[s : s + 16_384]) for s in range(0, len(body), 16_384)]
    wire.must_fail(ErrorCode.FLOW_CONTROL_ERROR, *sent)


def test_6_9_2_initial_window_size_change(wire: ServerWire) -> None:
    """6.9.2: a new INITIAL_WINDOW_SIZE adjusts all stream windows, even below 0."""
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, bytes(1000))
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 500)))
    wire.output()
    wire.connection.send(stream_id, bytes(10))
    assert wire.output() == b""
    wire.feed(window(stream_id, 505))
    assert wire.output() == b"", "the window should be exactly 0"
    wire.feed(window(stream_id, 15))
    assert len(wire.frames()[0].payload) == 15
    wire.feed(window(stream_id, 600))
    over = settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX))
    wire.must_fail(ErrorCode.FLOW_CONTROL_ERROR, over)


def test_6_10_continuation(wire: ServerWire) -> None:
    """6.10: CONTINUATION frames are reassembled, but cannot start a block."""
    stream_id = wire.next_id()
    block = wire.encoder.encode(call_fields())
    parts = [block[start : start + 7] for start in range(0, len(block), 7)]
    sent = [frame(1, 0, stream_id, parts[0])]
    sent += [frame(9, 0, stream_id, part) for part in parts[1:]]
    sent += [frame(9, 4, stream_id, b""), data(stream_id, message(b"x"), END)]
    (event,) = wire.feed(*sent)
    assert isinstance(event, Request)
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(9, 4, 1))
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, frame(9, 4, 0))
