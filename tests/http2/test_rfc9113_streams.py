"""RFC 9113, sections 3 to 5: connection preface, frame format and streams.

Tests target the server unless stated otherwise.
"""

from __future__ import annotations

import pytest

from revstore_http2 import ErrorCode, Limits
from revstore_http2.codes import PREFACE, FrameType, Setting
from revstore_http2.events import Cancelled, OtherProtocol, Request, StreamRefused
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
    """3.4: a first frame other than SETTINGS is PROTOCOL_ERROR."""
    wire = role(handshake=False)
    preface = PREFACE if role is ServerWire else b""
    wire.output()
    wire.must_fail(ErrorCode.PROTOCOL_ERROR, preface, first)


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/1.1\r\n",
        b"P" + b"OST /v3/kv/put HTTP/1.1\r\n",
        b"\x16\x03\x01",
        PREFACE[:-1] + b"!",
    ],
)
def test_3_4_other_protocols(sent: bytes) -> None:
    """3.4: input that is not the preface is returned intact, however it is split."""
    for cut in range(len(sent)):
        wire = ServerWire(handshake=False)
        events = wire.feed(sent[:cut]) + wire.feed(sent[cut:])
        returned = b"".join(e.data for e in events if isinstance(e, OtherProtocol))
        assert returned + (sent[cut:] if len(returned) == cut else b"") == sent
        assert wire.connection.over
        assert wire.output() == b""


def test_4_1_unknown_frames_are_ignored(wire: ServerWire) -> None:
    """4.1, 5.5: unknown frame types and reserved bits are ignored."""
    stream_id, sent = wire.call(UNARY)
    assert wire.feed(frame(0xBB, 0xFF, 7, b"anything"), frame(10, 0, 0)) == []
    reserved = bytearray(sent)
    reserved[5] |= 0x80
    (event,) = wire.feed(bytes(reserved))
    assert isinstance(event, Request)
    assert event.stream_id == stream_id


def test_4_1_unknown_flags_are_ignored(wire: ServerWire) -> None:
    """4.1: flags that are undefined for the frame type are ignored."""
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields(), 0x04 | 0xD2)
    (event,) = wire.feed(head, data(stream_id, message(b"x"), 0x01 | 0xF6))
    assert isinstance(event, Request)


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
    (event,) = wire.feed(data(stream_id, message(bytes(16_379)), END))
    assert isinstance(event, Request)


@pytest.mark.parametrize("block", [b"\xff\xff\xff\xff\xff\xff", b"\x80", b"\xfe"])
def test_4_3_invalid_header_blocks(wire: ServerWire, block: bytes) -> None:
    """4.3: an undecodable block is COMPRESSION_ERROR, even on a closed stream."""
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
    wire = ServerWire(Limits(streams_max=1))
    wire.start(STREAM)
    rejected = wire.next_id()
    token = ("token", "put-into-the-table")
    head = wire.head(rejected, call_fields(UNARY, token))
    wire.must_reset(rejected, ErrorCode.REFUSED_STREAM, head)
    wire.feed(rst(1))
    _, sent = wire.call(UNARY, b"x", token)
    (event,) = wire.feed(sent)
    assert isinstance(event, Request)
    assert event.head.metadata["token"] == "put-into-the-table"


@pytest.mark.parametrize(
    "sent",
    [
        data(1, b"x"),
        data(1, b"", END),
        window(1, 1),
        rst(1),
        data(2, b"x"),
        window(2, 1),
        rst(2),
    ],
)
def test_5_1_frames_on_idle_streams(sent: bytes) -> None:
    """5.1: only HEADERS and PRIORITY are valid on an idle stream."""
    ServerWire().must_fail(ErrorCode.PROTOCOL_ERROR, sent)
    ClientWire().must_fail(ErrorCode.PROTOCOL_ERROR, sent)


def test_5_1_data_after_end_stream() -> None:
    """5.1: DATA after END_STREAM is STREAM_CLOSED, and the call is cancelled."""
    for path in (UNARY, STREAM):
        wire = ServerWire()
        stream_id = wire.request(path)
        events = wire.must_reset(
            stream_id, ErrorCode.STREAM_CLOSED, data(stream_id, b"x")
        )
        assert [type(event) for event in events] == [StreamRefused, Cancelled]


def test_5_1_headers_after_end_stream(wire: ServerWire) -> None:
    """5.1: HEADERS after END_STREAM is STREAM_CLOSED."""
    stream_id = wire.request()
    trailers = wire.head(stream_id, [("a", "b")], 5)
    wire.must_reset(stream_id, ErrorCode.STREAM_CLOSED, trailers)


def test_5_1_frames_after_client_reset(wire: ServerWire) -> None:
    """5.1: DATA or HEADERS after the client's RST_STREAM is STREAM_CLOSED."""
    stream_id = wire.start(STREAM)
    wire.feed(rst(stream_id))
    wire.must_reset(stream_id, ErrorCode.STREAM_CLOSED, data(stream_id, b"x"))
    wire = ServerWire()
    stream_id = wire.start(STREAM)
    wire.feed(rst(stream_id))
    trailers = wire.head(stream_id, [("a", "b")], 5)
    wire.must_fail(ErrorCode.STREAM_CLOSED, trailers)


def test_5_1_frames_on_closed_streams(wire: ServerWire) -> None:
    """5.1: late WINDOW_UPDATE, RST_STREAM and PRIORITY frames are ignored."""
    stream_id = wire.request()
    wire.connection.reply(stream_id, b"x")
    wire.output()
    priority = frame(FrameType.PRIORITY, 0, stream_id, bytes(5))
    assert wire.feed(window(stream_id, 5), rst(stream_id), priority) == []
    assert wire.output() == b""


def test_5_1_frames_after_server_reset(wire: ServerWire) -> None:
    """5.1: frames that were in flight when we reset the stream are ignored."""
    stream_id = wire.start(STREAM)
    wire.connection.reset(stream_id, ErrorCode.CANCEL)
    assert wire.resets() == {stream_id: ErrorCode.CANCEL}
    trailers = wire.head(stream_id, [("a", "b")], 5)
    assert wire.feed(data(stream_id, b"late"), window(stream_id, 1), trailers) == []
    assert wire.output() == b""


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
    wire = ServerWire(Limits(streams_max=2, tell_streams_max=True))
    first = wire.start(STREAM)
    wire.start(UNARY)
    stream_id, sent = wire.call(UNARY)
    events = wire.must_reset(stream_id, ErrorCode.REFUSED_STREAM, sent)
    assert [type(event) for event in events] == [StreamRefused]
    wire.feed(rst(first))
    stream_id, sent = wire.call(UNARY)
    assert isinstance(wire.feed(sent)[0], Request)


def test_5_1_2_stream_limit_is_advertised() -> None:
    """5.1.2, 6.5.2: SETTINGS includes the stream limit only if configured to."""
    advertising = ServerWire(
        Limits(streams_max=7, tell_streams_max=True), handshake=False
    )
    assert (3).to_bytes(2, "big") + (7).to_bytes(4, "big") in advertising.output()
    wire = ServerWire(handshake=False)
    payload = wire.frames()[0].payload
    keys = [payload[start + 1] for start in range(0, len(payload), 6)]
    assert Setting.MAX_CONCURRENT_STREAMS not in keys


def test_5_2_queued_data_stays_in_order(wire: ServerWire) -> None:
    """5.2, 6.9: queued data is sent in order and within the window."""
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 10)))
    wire.output()
    stream_id = wire.request()
    body = bytes(range(100))
    wire.connection.reply(stream_id, body)
    content = b""
    for count in (1, 3, 90, 1000):
        frames = [f for f in wire.frames() if f.kind == FrameType.DATA]
        content += b"".join(f.payload for f in frames)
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
    (event,) = wire.feed(idle, head, data(stream_id, message(b"x"), END))
    assert isinstance(event, Request)


def test_4_2_blocks_larger_than_a_frame(wire: ServerWire) -> None:
    """4.2, 6.10: a block over the client's frame size is sent with CONTINUATION."""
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
