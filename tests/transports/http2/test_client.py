"""The client connection, against a scripted server."""

from __future__ import annotations

import gzip

import pytest

from revstore.errors import Unavailable, UsageError
from revstore_http2.codes import ErrorCode, FrameType, Setting
from revstore_http2.events import (
    CallEnded,
    CallsAllowed,
    ConnectionFailed,
    Event,
    GoingAway,
    MessageReceived,
    ResponseStarted,
)
from tests.support.http2.wire import (
    END,
    END_BOTH,
    HEAD,
    OK,
    STREAM,
    UNARY,
    ClientWire,
    Pair,
    data,
    frame,
    message,
    ping,
    rst,
    select,
    settings,
    types,
    window,
)


@pytest.fixture
def wire() -> ClientWire:
    """Return a client connection that has completed the SETTINGS exchange."""
    return ClientWire()


def _response(wire: ClientWire, stream_id: int, *bodies: bytes) -> bytes:
    content = b"".join(data(stream_id, message(body)) for body in bodies)
    return wire.head(stream_id, HEAD) + content + wire.head(stream_id, OK, END_BOTH)


def _end(events: list[Event]) -> CallEnded:
    (end,) = select(CallEnded, events)
    return end


def test_request_frames(wire: ClientWire) -> None:
    """A unary call is sent as HEADERS, then DATA with END_STREAM."""
    stream_id = wire.connection.call(
        UNARY, b"hi", timeout_s=2.5, pairs=[("token", "t"), ("x-bin", b"\xff")]
    )
    head, content = wire.frames()
    fields = dict(wire.decode(head.payload))
    assert fields.pop("user-agent")
    assert fields == {
        ":method": "POST",
        ":scheme": "http",
        ":path": UNARY,
        ":authority": "h:1",
        "te": "trailers",
        "content-type": "application/grpc",
        "grpc-accept-encoding": "identity,gzip",
        "token": "t",
        "x-bin": "/w",
        "grpc-timeout": "2500000u",
    }
    assert (content.stream_id, content.flags) == (stream_id, END)
    assert content.payload == message(b"hi")


def test_response_events(wire: ClientWire) -> None:
    """A successful response produces start, message and end events, with status 0."""
    for body in (b"one", b"two", b""):
        stream_id = wire.connection.call(UNARY, b"x")
        events = wire.feed(_response(wire, stream_id, body))
        assert types(events) == [ResponseStarted, MessageReceived, CallEnded]
        assert _end(events).code == 0
    assert wire.connection.open_streams == 0


@pytest.mark.parametrize("call", ["unary", "stream", None])
def test_server_may_ping_after_every_message(call: str | None) -> None:
    """etcd does so to estimate bandwidth. Pings without such a cause are limited."""
    wire = ClientWire(controls_burst=10, controls_per_s=1)
    stream_id = wire.connection.call(STREAM)
    for _ in range(50):
        if call == "unary":
            wire.connection.call(UNARY, b"x")
        elif call == "stream":
            wire.connection.send(stream_id, b"x")
        wire.feed(ping(b"12345678"))
    assert wire.connection.closed is (call is None)


def test_bidi_stream(wire: ClientWire) -> None:
    """Messages flow both ways, and a half-close ends only the client's side."""
    stream_id = wire.connection.call(STREAM)
    assert wire.connection.send(stream_id, b"a") == 0
    wire.feed(wire.head(stream_id, HEAD), data(stream_id, message(b"r")))
    wire.connection.half_close(stream_id)
    assert wire.connection.send(stream_id, b"late") == -1
    frames = wire.frames()
    assert [f.flags & END for f in frames] == [0, 0, END]
    events = wire.feed(
        data(stream_id, message(b"s")), wire.head(stream_id, OK, END_BOTH)
    )
    assert types(events) == [MessageReceived, CallEnded]
    assert wire.output() == b""


def test_large_messages_wait_for_credit(wire: ClientWire) -> None:
    """A message larger than the window is split; the last frame has END_STREAM."""
    stream_id = wire.connection.call(UNARY, bytes(200_000))
    sent = wire.frames(FrameType.DATA)
    assert sum(len(f.payload) for f in sent) == 65_535
    wire.feed(window(0, 200_000), window(stream_id, 200_000))
    sent += wire.frames()
    assert b"".join(f.payload for f in sent) == message(bytes(200_000))
    assert [f.flags for f in sent if f.flags] == [END]


@pytest.mark.parametrize(
    ("fields", "code", "text"),
    [
        ([*HEAD, ("grpc-status", "5"), ("grpc-message", "%C3%B6%20")], 5, "\u00f6 "),
        ([*HEAD, ("grpc-status", "two")], 2, ""),
        (HEAD, 2, "the server sent no grpc-status"),
        ([(":status", "503")], 14, None),
        ([(":status", "404")], 12, None),
        ([(":status", "401")], 16, None),
        ([(":status", "418")], 2, None),
        ([(":status", "415"), ("grpc-status", "13"), ("grpc-message", "x")], 13, "x"),
    ],
)
def test_trailers_only_responses(
    wire: ClientWire, fields: list[Pair], code: int, text: str | None
) -> None:
    """grpc-status takes precedence; without it, the HTTP status is mapped."""
    stream_id = wire.connection.call(UNARY, b"x")
    end = _end(wire.feed(wire.head(stream_id, fields, END_BOTH)))
    assert end.code == code
    assert text is None or end.text == text


def test_http_error_with_body(wire: ClientWire) -> None:
    """The client does not wait for the body of a non-gRPC response."""
    stream_id = wire.connection.call(UNARY, b"x")
    end = _end(wire.feed(wire.head(stream_id, [(":status", "502")])))
    assert end.code == 14
    assert wire.resets() == {stream_id: ErrorCode.CANCEL}
    assert wire.feed(data(stream_id, b"<html>", END)) == []


def test_details_and_metadata(wire: ClientWire) -> None:
    """Status details, initial metadata and trailing metadata are delivered."""
    stream_id = wire.connection.call(UNARY, b"x")
    head = wire.head(stream_id, [*HEAD, ("a-bin", "AAE")])
    trailers = [("grpc-status", "9"), ("grpc-status-details-bin", "AQI="), ("t", "u")]
    started, end = wire.feed(head, wire.head(stream_id, trailers, END_BOTH))
    assert isinstance(started, ResponseStarted)
    assert started.pairs == (("a-bin", b"\0\1"),)
    assert isinstance(end, CallEnded)
    assert (end.details, end.pairs) == (b"\1\2", (("t", "u"),))


@pytest.mark.parametrize(
    ("code", "status", "unprocessed"),
    [
        (ErrorCode.REFUSED_STREAM, 14, True),
        (ErrorCode.CANCEL, 1, False),
        (ErrorCode.ENHANCE_YOUR_CALM, 8, False),
        (ErrorCode.INADEQUATE_SECURITY, 7, False),
        (ErrorCode.INTERNAL_ERROR, 13, False),
        (0xDEAD, 13, False),
    ],
)
def test_server_reset(code: int, status: int, unprocessed: bool) -> None:
    """RST_STREAM codes map to gRPC statuses; REFUSED_STREAM is safe to retry."""
    wire = ClientWire()
    stream_id = wire.connection.call(UNARY, b"x")
    end = _end(wire.feed(rst(stream_id, code)))
    assert (end.code, end.unprocessed) == (status, unprocessed)


def test_server_goaway(wire: ClientWire) -> None:
    """GOAWAY fails later streams as unprocessed and lets earlier ones finish."""
    first = wire.connection.call(UNARY, b"x")
    second = wire.connection.call(UNARY, b"x")
    payload = first.to_bytes(4, "big") + bytes(4) + b"maintenance"
    events = wire.feed(frame(FrameType.GOAWAY, 0, 0, payload))
    assert isinstance(events[0], GoingAway)
    end = _end(events)
    assert (end.stream_id, end.code, end.unprocessed) == (second, 14, True)
    assert not wire.connection.can_call
    with pytest.raises(Unavailable):
        wire.connection.call(UNARY, b"x")
    assert not wire.connection.closed
    assert _end(wire.feed(_response(wire, first, b"y"))).code == 0
    assert wire.connection.closed


def test_max_concurrent_streams(wire: ClientWire) -> None:
    """The client obeys the server's limit and reports when a slot frees up."""
    wire.feed(settings((Setting.MAX_CONCURRENT_STREAMS, 2)))
    stream_ids = [wire.connection.call(UNARY, b"x") for _ in range(2)]
    assert not wire.connection.can_call
    events = wire.feed(_response(wire, stream_ids[0], b"y"))
    assert isinstance(events[-1], CallsAllowed)
    assert wire.connection.can_call
    wire.connection.call(UNARY, b"x")
    assert not wire.connection.can_call
    wire.expect(CallsAllowed, settings((Setting.MAX_CONCURRENT_STREAMS, 3)))


def test_connection_lost(wire: ClientWire) -> None:
    """Every open call fails exactly once, with UNAVAILABLE."""
    stream_ids = {wire.connection.call(STREAM) for _ in range(3)}
    events = wire.connection.connection_lost("broken pipe")
    assert {e.stream_id for e in select(CallEnded, events)} == stream_ids
    assert {e.code for e in select(CallEnded, events)} == {14}
    assert wire.connection.connection_lost() == []
    assert not wire.connection.can_call


def test_non_http2_server() -> None:
    """A response in another protocol fails the connection and its calls."""
    wire = ClientWire(handshake=False)
    wire.connection.call(UNARY, b"x")
    events = wire.feed(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    assert types(events) == [CallEnded, ConnectionFailed]


def test_local_cancellation(wire: ClientWire) -> None:
    """A call produces no events after the shell resets it."""
    stream_id = wire.connection.call(UNARY, b"x")
    wire.connection.reset(stream_id, ErrorCode.CANCEL)
    assert wire.resets() == {stream_id: ErrorCode.CANCEL}
    assert wire.feed(_response(wire, stream_id, b"late")) == []


@pytest.mark.parametrize(
    ("content", "code"),
    [
        (message(bytes(101))[:10], 8),
        (message(gzip.compress(bytes(1000)), 1), 13),
        (b"\0\0\0", None),
    ],
    ids=["too long", "unexpected compression", "truncated"],
)
def test_invalid_messages(content: bytes, code: int | None) -> None:
    """Size limits and framing checks also apply to responses."""
    wire = ClientWire(message_bytes_max=100)
    stream_id = wire.connection.call(UNARY, b"x")
    events = wire.feed(wire.head(stream_id, HEAD), data(stream_id, content))
    if code is None:
        events = wire.feed(wire.head(stream_id, OK, END_BOTH))
    assert _end(events).code == (code or 13)
    assert stream_id in wire.resets()


def test_compressed_responses(wire: ClientWire) -> None:
    """gzip responses are decompressed."""
    stream_id = wire.connection.call(UNARY, b"x")
    events = wire.feed(
        wire.head(stream_id, [*HEAD, ("grpc-encoding", "gzip")]),
        data(stream_id, message(gzip.compress(b"abc"), 1)),
    )
    assert isinstance(events[1], MessageReceived)
    assert events[1].message == b"abc"


def test_response_without_trailers(wire: ClientWire) -> None:
    """END_STREAM on a DATA frame fails the call with INTERNAL."""
    stream_id = wire.connection.call(UNARY, b"x")
    sent = wire.head(stream_id, HEAD) + data(stream_id, message(b"x"), END)
    assert _end(wire.feed(sent)).code == 13


def test_informational_responses(wire: ClientWire) -> None:
    """1xx headers before the final response are skipped (8.1)."""
    stream_id = wire.connection.call(UNARY, b"x")
    assert wire.feed(wire.head(stream_id, [(":status", "103"), ("link", "x")])) == []
    assert _end(wire.feed(_response(wire, stream_id, b"y"))).code == 0


def test_data_before_headers(wire: ClientWire) -> None:
    """DATA before HEADERS is a stream error (8.1)."""
    stream_id = wire.connection.call(UNARY, b"x")
    events = wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, data(stream_id, b"x"))
    assert _end(events).code == 13


def test_held_messages_precede_call_end(wire: ClientWire) -> None:
    """Held messages are delivered before ``CallEnded``."""
    stream_id = wire.connection.call(STREAM)
    wire.connection.hold(stream_id)
    sent = wire.head(stream_id, HEAD) + data(stream_id, message(b"a") + message(b"b"))
    assert types(wire.feed(sent)) == [ResponseStarted]
    events = wire.feed(wire.head(stream_id, OK, END_BOTH))
    assert types(events) == [MessageReceived, MessageReceived, CallEnded]


@pytest.mark.parametrize(
    "pair",
    [
        ("sp ace", "x"),
        (":path", "x"),
        ("grpc-timeout", "1S"),
        ("a", "\u00f6"),
        ("a", "line\n"),
        ("a", b"bytes"),
        ("", "x"),
    ],
)
def test_invalid_metadata(pair: tuple[str, str | bytes]) -> None:
    """Invalid metadata is rejected before anything is sent."""
    wire = ClientWire()
    with pytest.raises(UsageError):
        wire.connection.call(UNARY, b"x", pairs=[pair])
    assert wire.output() == b""


def test_server_shrinks_header_table(wire: ClientWire) -> None:
    """A reduced table size is signaled in the next header block (4.3.1)."""
    wire.configure((Setting.HEADER_TABLE_SIZE, 0))
    wire.decoder.max_allowed_table_size = 0
    for _ in range(2):
        wire.connection.call(UNARY, b"x")
        head = wire.frames()[0]
        assert (":path", UNARY) in wire.decode(head.payload)


def test_oversized_header_list() -> None:
    """An oversized header list fails only its own call (10.5.1)."""
    wire = ClientWire(header_list_bytes_max=300)
    stream_id = wire.connection.call(UNARY, b"x")
    end = _end(wire.feed(wire.head(stream_id, [*HEAD, ("a", "b" * 300)])))
    assert end.code == 8
    stream_id = wire.connection.call(UNARY, b"x")
    assert _end(wire.feed(_response(wire, stream_id, b"y"))).code == 0


@pytest.mark.parametrize("fields", [[("x-bin", "%%%")], [("grpc-encoding", "snappy")]])
def test_undecodable_headers(wire: ClientWire, fields: list[Pair]) -> None:
    """Invalid base64 metadata or an unknown encoding fails the call."""
    stream_id = wire.connection.call(UNARY, b"x")
    sent = wire.head(stream_id, [*HEAD, *fields])
    events = wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)
    assert _end(events).code == 13


def test_trailers_without_end_stream(wire: ClientWire) -> None:
    """Trailers without END_STREAM are a stream error (8.1)."""
    stream_id = wire.connection.call(UNARY, b"x")
    wire.feed(wire.head(stream_id, HEAD))
    sent = wire.head(stream_id, OK)
    assert _end(wire.must_reset(stream_id, ErrorCode.PROTOCOL_ERROR, sent)).code == 13


def test_head_cache_is_bounded(wire: ClientWire) -> None:
    """Unique metadata on every call does not grow the cache without limit."""
    for index in range(1000):
        stream_id = wire.connection.call(UNARY, b"x", pairs=[("n", str(index))])
        wire.connection.reset(stream_id, ErrorCode.CANCEL)
        wire.output()
    assert len(wire.connection._heads) <= 256


def test_hold_applies_to_single_message_frames(wire: ClientWire) -> None:
    """A frame that contains exactly one message is held like any other."""
    stream_id = wire.connection.call(STREAM)
    wire.feed(wire.head(stream_id, HEAD))
    wire.connection.hold(stream_id)
    assert wire.feed(data(stream_id, message(b"a"))) == []
    (event,) = wire.connection.release(stream_id)
    assert isinstance(event, MessageReceived)
    assert event.message == b"a"


def test_fragment_that_looks_like_a_message(wire: ClientWire) -> None:
    """The tail of a message is never mistaken for a new message."""
    stream_id = wire.connection.call(STREAM)
    inner = message(b"looks whole")
    whole = message(b"first" + inner)
    wire.feed(wire.head(stream_id, HEAD), data(stream_id, whole[: -len(inner)]))
    assert (
        wire.expect(MessageReceived, data(stream_id, inner)).message == b"first" + inner
    )


@pytest.mark.parametrize("whole", [False, True])
def test_credit_is_replenished(whole: bool) -> None:
    """A server that keeps sending never runs out of credit."""
    wire = ClientWire(stream_window_bytes=20_000, connection_window_bytes=65_536)
    stream_id = wire.connection.call(STREAM, b"x")
    wire.output()
    credit = {0: 65_536, stream_id: 20_000}
    wire.feed(wire.head(stream_id, HEAD))
    sent = message(bytes(5000))
    for _ in range(100):
        assert min(credit.values()) >= len(sent), "the sender is stuck"
        for part in (sent,) if whole else (sent[:7], sent[7:]):
            wire.feed(data(stream_id, part))
        for key in credit:
            credit[key] -= len(sent)
        for f in wire.frames():
            assert f.kind == FrameType.WINDOW_UPDATE
            credit[f.stream_id] += f.number
    assert credit[0] <= 65_536
    assert credit[stream_id] <= 20_000


def test_calls_allowed_fires_once(wire: ClientWire) -> None:
    """``CallsAllowed`` fires once each time the client drops below the limit."""
    wire.feed(settings((Setting.MAX_CONCURRENT_STREAMS, 2)))
    stream_ids = [wire.connection.call(UNARY, b"x") for _ in range(2)]
    assert not wire.connection.can_call
    first, second = (wire.feed(_response(wire, i, b"y")) for i in stream_ids)
    assert len(select(CallsAllowed, first + second)) == 1


@pytest.mark.parametrize("unary", [False, True])
def test_send_queue_overflow(unary: bool) -> None:
    """A call that overflows the send queue fails with RESOURCE_EXHAUSTED."""
    wire = ClientWire(queued_bytes_max=1000)
    wire.connection.pause()
    wire.connection.call(UNARY, bytes(600))
    stream_id = wire.connection.call(STREAM, bytes(600) if unary else None)
    assert wire.connection.send(stream_id, bytes(600)) == -1
    end = _end(wire.connection.take_pending())
    assert (end.stream_id, end.code, end.unprocessed) == (stream_id, 8, False)
    assert wire.resets() == {stream_id: ErrorCode.ENHANCE_YOUR_CALM}
    assert wire.connection.open_streams == 1
