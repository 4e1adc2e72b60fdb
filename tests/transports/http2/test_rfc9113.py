"""RFC 9113 conformance, by section.

Tests target the server unless stated otherwise.
"""

from __future__ import annotations

import hpack
import pytest

from revstore_http2.codes import PREFACE, WINDOW_MAX, ErrorCode, FrameType, Setting
from revstore_http2.events import (
    Cancelled,
    GoingAway,
    OtherProtocol,
    PingReceived,
    Request,
    StreamAborted,
)
from tests.support.http2.wire import (
    ACK,
    END,
    END_BOTH,
    END_HEADERS,
    HEAD,
    OK,
    STREAM,
    UNARY,
    ClientWire,
    Pair,
    ServerWire,
    call_fields,
    data,
    frame,
    message,
    ping,
    rst,
    settings,
    split,
    types,
    window,
)

REQUEST_BLOCK = hpack.Encoder().encode(call_fields())
CONNECTION_ERRORS = {
    ErrorCode.PROTOCOL_ERROR: {
        "5.1 DATA on an idle stream": [data(1, b"x"), data(1, b"", END), data(2, b"x")],
        "5.1 WINDOW_UPDATE on an idle stream": [window(1, 1), window(2, 1)],
        "6.1 DATA on stream 0": [data(0, b"x")],
        "6.2 HEADERS on stream 0": [frame(1, END_HEADERS, 0, REQUEST_BLOCK)],
        "6.3 PRIORITY on stream 0": [frame(2, 0, 0, bytes(5))],
        "6.4 RST_STREAM on an idle stream": [rst(0), rst(1), rst(2)],
        "6.5 SETTINGS on a stream": [frame(4, 0, 1)],
        "6.5.2 invalid ENABLE_PUSH": [settings((Setting.ENABLE_PUSH, 2))],
        "6.5.2 frame size too small": [settings((Setting.MAX_FRAME_SIZE, 16_383))],
        "6.5.2 frame size too large": [settings((Setting.MAX_FRAME_SIZE, 1 << 24))],
        "6.6 PUSH_PROMISE": [frame(5, 4, 1, bytes(8))],
        "6.7 PING on a stream": [frame(6, 0, 1, bytes(8))],
        "6.8 GOAWAY on a stream": [frame(7, 0, 1, bytes(8))],
        "6.9 zero increment": [window(0, 0)],
        "6.10 CONTINUATION without HEADERS": [frame(9, 4, 1), frame(9, 4, 0)],
    },
    ErrorCode.FRAME_SIZE_ERROR: {
        "6.2 HEADERS with a truncated priority": [frame(1, 0x24, 1, bytes(4))],
        "6.5 SETTINGS ack with a payload": [frame(4, ACK, 0, bytes(6))],
        "6.5 partial setting": [frame(4, 0, 0, bytes(5)), frame(4, 0, 0, bytes(7))],
        "6.7 short PING": [frame(6, 0, 0, bytes(7))],
        "6.8 short GOAWAY": [frame(7, 0, 0, bytes(7))],
        "6.9 short WINDOW_UPDATE": [frame(8, 0, 0, bytes(3))],
    },
    ErrorCode.FLOW_CONTROL_ERROR: {
        "6.5.2 window too large": [settings((Setting.INITIAL_WINDOW_SIZE, 1 << 31))],
        "6.9.1 window overflow": [window(0, WINDOW_MAX)],
    },
}


@pytest.mark.parametrize(
    ("code", "case"),
    [(code, case) for code, cases in CONNECTION_ERRORS.items() for case in cases],
)
def test_connection_errors(code: ErrorCode, case: str) -> None:
    """Both roles close the connection with the right code on an invalid frame."""
    for sent in CONNECTION_ERRORS[code][case]:
        ServerWire().must_fail(code, sent)
        ClientWire().must_fail(code, sent)


def test_stream_errors(wire: ServerWire) -> None:
    """5.1, 6.3, 6.9: late HEADERS, short PRIORITY and zero credit reset the stream."""
    trailers = wire.head(wire.request(), [("a", "b")], END_BOTH)
    wire.must_reset(1, ErrorCode.STREAM_CLOSED, trailers)
    wire.must_reset(3, ErrorCode.FRAME_SIZE_ERROR, frame(2, 0, wire.start(), bytes(4)))
    wire.must_reset(5, ErrorCode.PROTOCOL_ERROR, window(wire.start(), 0))


def test_3_4_settings_come_first() -> None:
    """3.4: SETTINGS is the first frame that either side sends."""
    server = ServerWire(handshake=False)
    assert server.frames()[0].kind == FrameType.SETTINGS
    client = ClientWire(handshake=False)
    sent = client.output()
    assert sent.startswith(PREFACE)
    assert sent[len(PREFACE) + 3] == FrameType.SETTINGS


@pytest.mark.parametrize("role", [ServerWire, ClientWire])
@pytest.mark.parametrize(
    "first", [ping(), data(1, b"x"), frame(4, ACK, 0), frame(99, 0, 0)]
)
def test_3_4_wrong_first_frame(
    role: type[ServerWire] | type[ClientWire], first: bytes
) -> None:
    """3.4: a first frame other than SETTINGS is a PROTOCOL_ERROR."""
    wire = role(handshake=False)
    preface = PREFACE if role is ServerWire else b""
    wire.output()
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, preface, first)


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/1.1\r\n",
        b"POST /v3/kv/put HTTP/1.1\r\n",
        b"\x16\x03\x01",
        PREFACE[:-1] + b"!",
    ],
)
def test_3_4_other_protocols(sent: bytes) -> None:
    """3.4: input that is not the preface is returned intact, however it is split."""
    for offset in range(len(sent)):
        wire = ServerWire(handshake=False)
        events = wire.feed(sent[:offset]) + wire.feed(sent[offset:])
        returned = b"".join(e.data for e in events if isinstance(e, OtherProtocol))
        assert returned + (sent[offset:] if len(returned) == offset else b"") == sent
        assert wire.connection.closed
        assert wire.output() == b""


def test_4_1_unknown_frames_are_ignored(wire: ServerWire) -> None:
    """4.1, 5.5: unknown frame types and reserved bits are ignored."""
    stream_id, sent = wire.call(UNARY)
    assert wire.feed(frame(0xBB, 0xFF, 7, b"anything"), frame(10, 0, 0)) == []
    reserved = bytearray(sent)
    reserved[5] |= 0x80
    event = wire.expect(Request, bytes(reserved))
    assert event.stream_id == stream_id


def test_4_1_unknown_flags_are_ignored(wire: ServerWire) -> None:
    """4.1: flags that are undefined for the frame type are ignored."""
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields(), 0x04 | 0xD2)
    wire.expect(Request, head, data(stream_id, message(b"x"), 0x01 | 0xF6))


@pytest.mark.parametrize("kind", range(11))
def test_4_2_oversized_frames(kind: int) -> None:
    """4.2: the header of an oversized frame is enough to cause FRAME_SIZE_ERROR."""
    sent = frame(kind, 0, 1, bytes(16_385))
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, sent[:9])
    ServerWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, sent)
    ClientWire().must_fail(ErrorCode.FRAME_SIZE_ERROR, sent)


def test_4_2_largest_frame(wire: ServerWire) -> None:
    """4.2: a frame of exactly the maximum size is accepted."""
    stream_id = wire.start(UNARY)
    wire.expect(Request, data(stream_id, message(bytes(16_379)), END))


@pytest.mark.parametrize("block", [b"\xff\xff\xff\xff\xff\xff", b"\x80", b"\xfe"])
def test_4_3_invalid_header_blocks(wire: ServerWire, block: bytes) -> None:
    """4.3: an undecodable block is a COMPRESSION_ERROR, even on a closed stream."""
    wire.must_fail(ErrorCode.COMPRESSION_ERROR, frame(1, 4, 1, block))
    wire = ServerWire()
    stream_id = wire.start(STREAM)
    wire.feed(rst(stream_id))
    wire.must_fail(ErrorCode.COMPRESSION_ERROR, frame(1, 5, stream_id, block))
    client = ClientWire()
    stream_id = client.connection.call(UNARY, b"x")
    client.must_fail(ErrorCode.COMPRESSION_ERROR, frame(1, 5, stream_id, block))


def test_4_3_table_stays_in_sync() -> None:
    """4.3: header blocks on rejected streams are still decoded."""
    wire = ServerWire(streams_max=1)
    wire.start(STREAM)
    rejected = wire.next_id()
    token = ("token", "put-into-the-table")
    head = wire.head(rejected, call_fields(UNARY, token))
    wire.must_reset(rejected, ErrorCode.REFUSED_STREAM, head)
    wire.feed(rst(1))
    event = wire.expect(Request, wire.call(UNARY, b"x", token)[1])
    assert event.head.metadata["token"] == "put-into-the-table"


def test_5_1_data_after_end_stream() -> None:
    """5.1: DATA after END_STREAM causes STREAM_CLOSED, and the call is cancelled."""
    for path in (UNARY, STREAM):
        wire = ServerWire()
        stream_id = wire.request(path)
        events = wire.must_reset(
            stream_id, ErrorCode.STREAM_CLOSED, data(stream_id, b"x")
        )
        assert types(events) == [StreamAborted, Cancelled]


def test_5_1_frames_after_client_reset(wire: ServerWire) -> None:
    """5.1: DATA or HEADERS after the client's RST_STREAM causes STREAM_CLOSED."""
    stream_id = wire.start(STREAM)
    wire.feed(rst(stream_id))
    wire.must_reset(stream_id, ErrorCode.STREAM_CLOSED, data(stream_id, b"x"))
    wire = ServerWire()
    stream_id = wire.start(STREAM)
    wire.feed(rst(stream_id))
    trailers = wire.head(stream_id, [("a", "b")], END_BOTH)
    wire.must_fail(ErrorCode.STREAM_CLOSED, trailers)


def test_5_1_frames_on_closed_streams(wire: ServerWire) -> None:
    """5.1: late WINDOW_UPDATE, RST_STREAM and PRIORITY frames are ignored."""
    stream_id = wire.round_trip(b"x")
    wire.output()
    priority = frame(FrameType.PRIORITY, 0, stream_id, bytes(5))
    wire.must_ignore(window(stream_id, 5), rst(stream_id), priority)


def test_5_1_frames_after_server_reset(wire: ServerWire) -> None:
    """5.1: frames that were in flight when we reset the stream are ignored."""
    stream_id = wire.start(STREAM)
    wire.connection.reset(stream_id, ErrorCode.CANCEL)
    assert wire.resets() == {stream_id: ErrorCode.CANCEL}
    trailers = wire.head(stream_id, [("a", "b")], END_BOTH)
    wire.must_ignore(data(stream_id, b"late"), window(stream_id, 1), trailers)


def test_5_1_1_stream_ids(wire: ServerWire) -> None:
    """5.1.1: client stream ids are odd and increasing; servers open no streams."""
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, wire.head(2, call_fields()))
    wire = ServerWire()
    wire.feed(wire.head(5, call_fields()))
    wire.must_fail(ErrorCode.STREAM_CLOSED, wire.head(3, call_fields()))
    client = ClientWire()
    head = client.head(2, [(":status", "200")])
    client.must_fail(ErrorCode.PROTOCOL_ERROR, head)


def test_5_1_2_concurrent_streams() -> None:
    """5.1.2: excess streams get REFUSED_STREAM until another stream closes."""
    wire = ServerWire(streams_max=2, advertise_streams_max=True)
    first = wire.start(STREAM)
    wire.start(UNARY)
    stream_id, sent = wire.call(UNARY)
    events = wire.must_reset(stream_id, ErrorCode.REFUSED_STREAM, sent)
    assert types(events) == [StreamAborted]
    wire.feed(rst(first))
    stream_id, sent = wire.call(UNARY)
    wire.expect(Request, sent)


def test_5_1_2_stream_limit_is_advertised() -> None:
    """5.1.2, 6.5.2: SETTINGS includes the stream limit only if so configured."""
    advertising = ServerWire(streams_max=7, advertise_streams_max=True, handshake=False)
    assert (3).to_bytes(2, "big") + (7).to_bytes(4, "big") in advertising.output()
    wire = ServerWire(handshake=False)
    payload = wire.frames()[0].payload
    keys = [payload[start + 1] for start in range(0, len(payload), 6)]
    assert Setting.MAX_CONCURRENT_STREAMS not in keys


def test_5_2_queued_data_stays_in_order(wire: ServerWire) -> None:
    """5.2, 6.9: queued data is sent in order and within the window."""
    wire.configure((Setting.INITIAL_WINDOW_SIZE, 10))
    stream_id = wire.request()
    body = bytes(range(100))
    wire.connection.reply(stream_id, body)
    content = b""
    for count in (1, 3, 90, 1000):
        content += b"".join(f.payload for f in wire.frames(FrameType.DATA))
        wire.feed(window(stream_id, count))
    frames = wire.frames()
    content += b"".join(f.payload for f in frames if f.kind == FrameType.DATA)
    assert content == message(body)
    assert frames[-1].flags & END


def test_5_3_1_priorities_are_ignored() -> None:
    """5.3: priorities are ignored, even if a stream depends on itself."""
    wire = ServerWire()
    stream_id = wire.next_id()
    block = wire.encoder.encode(call_fields())
    priority = (stream_id).to_bytes(4, "big") + b"\x10"
    head = frame(FrameType.HEADERS, 0x24, stream_id, priority + block)
    idle = frame(FrameType.PRIORITY, 0, 99, priority)
    wire.expect(Request, idle, head, data(stream_id, message(b"x"), END))


def test_4_2_blocks_larger_than_a_frame(wire: ServerWire) -> None:
    """4.2, 6.10: a block larger than the client's frame size uses CONTINUATION."""
    stream_id = wire.request()
    text = "why" * 10_000
    wire.connection.fail(stream_id, 9, "x" * 10_000, pairs=[("large", text)])
    frames = wire.frames()
    assert [f.kind for f in frames] == [1, 9]
    assert [f.flags for f in frames] == [END, 4]
    wire.decoder.max_header_list_size = 1 << 20
    pairs = dict(wire.decode(b"".join(f.payload for f in frames)))
    assert pairs["large"] == text
    assert pairs["grpc-message"] == "x" * 2048


@pytest.mark.parametrize("payload", [b"", b"\x01", b"\x05abcd", b"\xff" + bytes(100)])
def test_6_1_excessive_padding(wire: ServerWire, payload: bytes) -> None:
    """6.1, 6.2: padding that exceeds the payload is a PROTOCOL_ERROR."""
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
    assert wire.expect(Request, head, body).message == b"abc"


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


def test_6_4_rst_stream(wire: ServerWire) -> None:
    """6.4: RST_STREAM must be exactly 4 bytes long."""
    stream_id = wire.start(STREAM)
    wire.must_fail(ErrorCode.FRAME_SIZE_ERROR, frame(3, 0, stream_id, bytes(3)))


def test_6_5_settings_are_acknowledged() -> None:
    """6.5, 6.5.3: SETTINGS is acknowledged, and unknown parameters are ignored."""
    for wire in (ServerWire(), ClientWire()):
        wire.feed(settings((0xABCD, 2**32 - 1), (Setting.MAX_CONCURRENT_STREAMS, 0)))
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


def test_6_5_2_enable_push() -> None:
    """6.5.2: clients may send ENABLE_PUSH=1, but servers may not."""
    ClientWire().must_fail(ErrorCode.PROTOCOL_ERROR, settings((Setting.ENABLE_PUSH, 1)))
    wire = ServerWire()
    assert wire.feed(settings((Setting.ENABLE_PUSH, 1))) == []
    assert not wire.connection.closed


def test_6_5_2_smaller_table_with_larger_window(wire: ServerWire) -> None:
    """6.5.2: trailers unblocked by SETTINGS respect the table size in that frame."""
    wire.configure((Setting.INITIAL_WINDOW_SIZE, 0))
    wire.round_trip()
    frames = wire.frames()
    both = (Setting.INITIAL_WINDOW_SIZE, 100), (Setting.HEADER_TABLE_SIZE, 0)
    wire.feed(settings(*both))
    wire.decode(frames[0].payload)
    wire.decoder.max_allowed_table_size = 0
    assert wire.decode(wire.frames()[-1].payload) == OK


@pytest.mark.parametrize("size", [0, 100, 4095])
def test_6_5_2_client_shrinks_header_table(size: int) -> None:
    """6.5.2, 4.3.1: a smaller table is signaled in the next block and respected."""
    for before in range(3):
        wire = ServerWire()
        for index in range(before + 3):
            if index == before:
                wire.configure((Setting.HEADER_TABLE_SIZE, size))
                wire.decoder.max_allowed_table_size = size
            assert wire.response(wire.round_trip()) == (HEAD, message(b"x"), OK)


def test_6_5_2_larger_frames_are_used(wire: ServerWire) -> None:
    """6.5.2: the server uses the client's larger MAX_FRAME_SIZE."""
    large = (Setting.MAX_FRAME_SIZE, 1 << 20), (Setting.INITIAL_WINDOW_SIZE, 1 << 20)
    wire.feed(settings(*large), window(0, 1 << 20))
    wire.output()
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, bytes(500_000))
    assert wire.data_sizes() == [500_005]


def test_6_5_3_settings_timeout() -> None:
    """6.5.3: the connection closes if SETTINGS is not acknowledged in time."""
    wire = ServerWire(settings_timeout_s=20, handshake=False)
    wire.feed(PREFACE, settings())
    assert wire.tick(19.9) == []
    assert wire.connection.next_tick() == 20.0
    wire.tick(20.0)
    assert wire.goaway().code == ErrorCode.SETTINGS_TIMEOUT


def test_6_7_ping(wire: ServerWire) -> None:
    """6.7: a PING ack echoes the payload and is not itself acknowledged."""
    wire.feed(ping(b"abcdefgh"))
    (ack,) = wire.frames()
    assert (ack.kind, ack.flags, ack.payload) == (6, ACK, b"abcdefgh")
    wire.must_ignore(ping(flags=ACK))


def test_6_7_delayed_ping_acks() -> None:
    """A shell may delay PING acks and then send them all together."""
    wire = ServerWire(delay_ping_acks=True)
    wire.expect(PingReceived, ping(b"abcdefgh"), ping(b"ijklmnop"))
    assert wire.output() == b""
    wire.connection.ack_pings()
    payloads = [(f.flags, f.payload) for f in wire.frames()]
    assert payloads == [(ACK, b"abcdefgh"), (ACK, b"ijklmnop")]
    wire.expect(PingReceived, ping(b"qrstuvwx"))


def test_6_8_goaway(wire: ServerWire) -> None:
    """6.8: GOAWAY is reported, along with its code and debug data."""
    event = wire.expect(GoingAway, frame(7, 0, 0, bytes(4) + bytes(3) + b"\x0bwhy"))
    assert (event.code, event.reason) == (ErrorCode.ENHANCE_YOUR_CALM, "why")


def test_6_8_goaway_last_stream_id(wire: ServerWire) -> None:
    """6.8: our GOAWAY carries the id of the last processed stream."""
    for _ in range(3):
        wire.start(STREAM)
    wire.feed(data(0, b""))
    assert wire.goaway().number == 5


def test_6_9_1_window_overflow() -> None:
    """6.9.1: a window may reach 2^31-1 but not exceed it."""
    for path in (STREAM, UNARY):
        wire = ServerWire()
        stream_id = wire.request(path)
        code = ErrorCode.FLOW_CONTROL_ERROR
        wire.must_reset(stream_id, code, window(stream_id, WINDOW_MAX))
    wire = ServerWire()
    assert wire.feed(window(0, WINDOW_MAX - 65_535)) == []
    assert not wire.connection.closed


def test_6_9_1_stream_window_exceeded() -> None:
    """6.9.1: DATA beyond a stream's window resets it with FLOW_CONTROL_ERROR."""
    wire = ServerWire(stream_window_bytes=1000)
    stream_id = wire.start(STREAM)
    wire.connection.hold(stream_id)
    wire.feed(data(stream_id, message(bytes(900))))
    assert wire.output() == b""
    sent = data(stream_id, message(bytes(91)))
    wire.must_reset(stream_id, ErrorCode.FLOW_CONTROL_ERROR, sent)


def test_6_9_1_connection_window_exceeded() -> None:
    """6.9.1: DATA beyond the connection window closes the connection."""
    wire = ServerWire(
        connection_window_bytes=100_000,
        stream_window_bytes=1 << 20,
        message_bytes_max=1 << 20,
    )
    stream_id = wire.start(STREAM)
    body = message(bytes(200_000))
    sent = [data(stream_id, part) for part in split(body, 16_384)]
    wire.must_fail(ErrorCode.FLOW_CONTROL_ERROR, *sent)


def test_6_9_2_initial_window_size_change(wire: ServerWire) -> None:
    """6.9.2: a new INITIAL_WINDOW_SIZE adjusts all stream windows, even below 0."""
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, bytes(1000))
    wire.configure((Setting.INITIAL_WINDOW_SIZE, 500))
    wire.connection.send(stream_id, bytes(10))
    assert wire.output() == b""
    wire.feed(window(stream_id, 505))
    assert wire.output() == b"", "the window should be exactly 0"
    wire.feed(window(stream_id, 15))
    assert len(wire.frames()[0].payload) == 15
    wire.feed(window(stream_id, 600))
    overflow = settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX))
    wire.must_fail(ErrorCode.FLOW_CONTROL_ERROR, overflow)


def test_6_10_continuation(wire: ServerWire) -> None:
    """6.10: CONTINUATION frames are reassembled."""
    stream_id = wire.next_id()
    block = wire.encoder.encode(call_fields())
    parts = split(block, 7)
    sent = [frame(1, 0, stream_id, parts[0])]
    sent += [frame(9, 0, stream_id, part) for part in parts[1:]]
    sent += [frame(9, 4, stream_id, b""), data(stream_id, message(b"x"), END)]
    wire.expect(Request, *sent)


def test_7_unknown_error_codes(wire: ServerWire) -> None:
    """7: an unknown error code gets no special treatment."""
    stream_id = wire.start(STREAM)
    wire.expect(Cancelled, rst(stream_id, 0xDEADBEEF))


def test_8_1_request_trailers(wire: ServerWire) -> None:
    """8.1: request trailers must set END_STREAM and contain no pseudo-headers."""
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields())
    trailers = wire.head(stream_id, [("x", "y")], END_BOTH)
    wire.expect(Request, head, data(stream_id, message(b"x")), trailers)
    for fields, flags in (([("x", "y")], 4), ([(":path", "/")], 5)):
        wire = ServerWire()
        stream_id = wire.start(STREAM)
        sent = wire.head(stream_id, fields, flags)
        wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)


def test_8_1_1_content_length() -> None:
    """8.1.1: the body length must match content-length."""
    for length, accepted in ((6, True), (5, False), (7, False)):
        wire = ServerWire()
        stream_id, sent = wire.call(UNARY, b"x", ("content-length", str(length)))
        if accepted:
            wire.expect(Request, sent)
        else:
            wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)


@pytest.mark.parametrize(
    ("section", "fields"),
    [
        ("8.2.1", [*call_fields(), ("Upper", "x")]),
        ("8.2.1", [*call_fields(), ("sp ace", "x")]),
        ("8.2.1", [*call_fields(), ("", "x")]),
        ("8.2.1", [*call_fields(), ("a", "nul\0")]),
        ("8.2.1", [*call_fields(), ("a", "line\n")]),
        ("8.2.1", [*call_fields(), ("a", "line\r")]),
        ("8.2.1", [*call_fields(), ("a", " x")]),
        ("8.2.1", [*call_fields(), ("a", "x\t")]),
        ("8.2.2", [*call_fields(), ("connection", "close")]),
        ("8.2.2", [*call_fields(), ("keep-alive", "1")]),
        ("8.2.2", [*call_fields(), ("proxy-connection", "x")]),
        ("8.2.2", [*call_fields(), ("transfer-encoding", "chunked")]),
        ("8.2.2", [*call_fields(), ("upgrade", "h2c")]),
        ("8.2.2", [*call_fields(), ("te", "gzip")]),
        ("8.3", [*call_fields(), (":late", "x")]),
        ("8.3", [*call_fields(), (":path", "/late")]),
        ("8.3", [(":status", "200"), *call_fields()]),
        ("8.3", [(":path", "/twice"), *call_fields()]),
        ("8.3.1", call_fields()[1:]),
        ("8.3.1", [call_fields()[0], *call_fields()[2:]]),
        ("8.3.1", [*call_fields()[:2], *call_fields()[3:]]),
        ("8.3.1", call_fields("")),
        ("8.3.1", call_fields("no/slash")),
        ("8.1.1", [*call_fields(), ("content-length", "x")]),
        ("8.1.1", [*call_fields(), ("content-length", "1"), ("content-length", "2")]),
        ("8.5", [(":method", "CONNECT"), (":authority", "x:1")]),
    ],
)
def test_8_malformed_requests(section: str, fields: list[Pair]) -> None:
    """8.2, 8.3: a malformed request resets its stream with PROTOCOL_ERROR."""
    for fragmented in (False, True):
        wire = ServerWire()
        stream_id = wire.next_id()
        if fragmented:
            block = wire.encoder.encode(fields)
            sent = frame(1, 0, stream_id, block[:1]) + frame(9, 4, stream_id, block[1:])
        else:
            sent = wire.head(stream_id, fields)
        sent += data(stream_id, message(b"x"), END)
        events = wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)
        assert types(events) == [StreamAborted], section


@pytest.mark.parametrize(
    "fields",
    [
        [],
        [("content-type", "application/grpc")],
        [(":status", "2x0")],
        [(":status", "200"), (":status", "200")],
        [("a", "b"), (":status", "200")],
    ],
)
def test_8_malformed_responses(fields: list[Pair]) -> None:
    """8.3.2: a malformed response fails the call and resets the stream."""
    client = ClientWire()
    stream_id = client.connection.call(UNARY, b"x")
    client.output()
    sent = client.head(stream_id, fields)
    events = client.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)
    assert [getattr(event, "code", None) for event in events] == [1, 13]
    assert client.connection.can_call


def test_10_5_1_oversized_header_list() -> None:
    """10.5.1: an oversized header list gets a 431; other calls are unaffected."""
    wire = ServerWire(header_list_bytes_max=500)
    stream_id, sent = wire.call(UNARY, b"x", ("a", "b" * 500))
    assert wire.feed(sent) == []
    assert wire.status(stream_id)[:2] == (431, 8)
    wire.expect(Request, wire.call(UNARY)[1])
