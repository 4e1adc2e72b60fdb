"""Unary and streaming calls on a server connection."""

from __future__ import annotations

import gzip

import pytest

from revstore_http2.codes import ErrorCode, FrameType
from revstore_http2.events import (
    Cancelled,
    HalfClosed,
    MessageReceived,
    Request,
    StreamStarted,
    Writable,
)
from tests.support.http2.wire import (
    END,
    END_BOTH,
    HEAD,
    OK,
    REJECTED,
    STREAM,
    UNARY,
    ServerWire,
    call_fields,
    data,
    message,
    parse_frames,
    rst,
    select,
    split,
    types,
    window,
)


def test_unary_call_is_one_event(wire: ServerWire) -> None:
    """A unary call that arrives in one read produces a single ``Request``."""
    _, sent = wire.call(UNARY, b"hello", ("token", "abc"), ("grpc-timeout", "5S"))
    event = wire.expect(Request, sent)
    assert (event.stream_id, event.message, event.timeout_s) == (1, b"hello", 5.0)
    assert event.head.path == UNARY
    assert event.head.route.target == "single"
    assert event.head.metadata["token"] == "abc"
    assert "grpc-timeout" not in event.head.metadata


def test_identical_headers_are_parsed_once(wire: ServerWire) -> None:
    """Calls that differ only in their deadline share their parsed headers."""
    heads = []
    for timeout in ("4999870u", "4999871u", "12m"):
        _, sent = wire.call(UNARY, b"x", ("grpc-timeout", timeout))
        heads.append(wire.expect(Request, sent).head)
    assert heads[0] is heads[1] is heads[2]


def test_successful_response(wire: ServerWire) -> None:
    """Every reply consists of headers, one message and trailers with status 0."""
    for index in range(4):
        stream_id = wire.round_trip(b"body%d" % index)
        assert wire.response(stream_id) == (HEAD, message(b"body%d" % index), OK)
    assert wire.connection.open_streams == 0


def test_replies_use_fast_path(wire: ServerWire) -> None:
    """After the first response, replies are built from precomputed pieces."""
    for _ in range(2):
        wire.round_trip(b"x")
    assert wire.connection._sender.fast_bytes_max == 16_384
    stream_id = wire.request()
    wire.connection.output()
    wire.connection.reply(stream_id, b"body")
    # The kernel sends one buffer and Python three; a stream would send four.
    assert len(wire.connection.output()) <= 3


def test_replies_in_any_order(wire: ServerWire) -> None:
    """Calls that arrive in one read can be completed in any order."""
    calls = [wire.call(UNARY, b"%d" % index) for index in range(5)]
    wire.feed(*(sent for _, sent in calls))
    for stream_id, _ in reversed(calls):
        wire.connection.reply(stream_id, b"to %d" % stream_id)
    frames = wire.frames()
    for stream_id, _ in calls:
        wire.decoder = type(wire.decoder)()
        _, content, _ = wire.response(stream_id, frames)
        assert content == message(b"to %d" % stream_id)


def test_empty_message(wire: ServerWire) -> None:
    """An empty message is distinct from no message."""
    stream_id, sent = wire.call(UNARY, b"")
    assert wire.expect(Request, sent).message == b""
    wire.connection.reply(stream_id, b"")
    assert wire.response(stream_id)[1] == message(b"")


@pytest.mark.parametrize("separate_end", [False, True])
def test_fragmented_message(wire: ServerWire, separate_end: bool) -> None:
    """A message may span many frames, and END_STREAM may arrive separately."""
    stream_id = wire.start(UNARY)
    body = bytes(range(256)) * 300
    *parts, last = split(message(body), 10_000) + ([b""] if separate_end else [])
    for part in parts:
        assert wire.feed(data(stream_id, part)) == []
    assert wire.expect(Request, data(stream_id, last, END)).message == body
    wire.connection.reply(stream_id, b"ok")
    assert wire.response(stream_id)[1] == message(b"ok")


def test_interleaved_headers_and_data(wire: ServerWire) -> None:
    """Interleaved HEADERS and DATA still produce one event per call."""
    calls = [(1, b"a"), (3, b"b"), (5, b"c"), (7, b"d")]
    heads = [wire.head(stream_id, call_fields()) for stream_id, _ in calls]
    bodies = [data(stream_id, message(body), END) for stream_id, body in calls]
    events = wire.feed(*heads, *bodies[:2]) + wire.feed(*bodies[2:])
    assert types(events) == [Request] * 4
    assert [(e.stream_id, e.message) for e in select(Request, events)] == calls
    assert wire.connection.open_streams == 4


def test_bidi_stream(wire: ServerWire) -> None:
    """A streaming call reports its start, each message and the half-close."""
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields(STREAM, ("hasleader", "true")))
    assert wire.expect(StreamStarted, head).head.metadata["hasleader"] == "true"
    first, second = message(b"one"), message(b"two")
    events = wire.feed(
        data(stream_id, first + second[:3]), data(stream_id, second[3:], END)
    )
    assert types(events) == [MessageReceived, MessageReceived, HalfClosed]
    assert wire.connection.send(stream_id, b"a") == 0
    assert wire.connection.send(stream_id, b"b") == 0
    wire.connection.finish(stream_id)
    assert wire.response(stream_id) == (HEAD, message(b"a") + message(b"b"), OK)
    assert wire.connection.send(stream_id, b"late") == -1
    assert wire.output() == b""


def test_response_before_end_of_request(wire: ServerWire) -> None:
    """An early response is followed by RST_STREAM with NO_ERROR (8.1)."""
    stream_id = wire.start(STREAM)
    wire.connection.fail(stream_id, 11, "out of range")
    frames = wire.frames()
    assert frames[-1].kind == FrameType.RST_STREAM
    assert frames[-1].code == ErrorCode.NO_ERROR
    # Frames that were already in flight are ignored.
    assert wire.feed(data(stream_id, message(b"late"))) == []
    wire.must_ignore(wire.head(stream_id, [("a", "b")], END_BOTH))


def test_error_is_trailers_only(wire: ServerWire) -> None:
    """An immediate error is a single header block with a percent-encoded message."""
    stream_id = wire.request()
    wire.connection.fail(stream_id, 9, "50 % gr\u00f6\u00dfer\n", b"\x01\x02")
    head, content, trailers = wire.response(stream_id)
    assert content == b""
    assert trailers == []
    assert dict(head) == {
        ":status": "200",
        "content-type": "application/grpc",
        "grpc-status": "9",
        "grpc-message": "50 %25 gr%C3%B6%C3%9Fer%0A",
        "grpc-status-details-bin": "AQI",
    }


def test_error_after_messages(wire: ServerWire) -> None:
    """An error that follows messages is sent in the trailers."""
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, b"one")
    wire.connection.fail(
        stream_id, 11, "out of range", pairs=[("x-bin", b"\0"), ("y", "z")]
    )
    _, content, trailers = wire.response(stream_id)
    assert content == message(b"one")
    assert trailers == [
        ("grpc-status", "11"),
        ("grpc-message", "out of range"),
        ("x-bin", "AA"),
        ("y", "z"),
    ]


def test_response_metadata(wire: ServerWire) -> None:
    """Initial metadata is sent once, before the first message."""
    stream_id = wire.start(STREAM)
    wire.connection.send_head(stream_id, [("a", "b"), ("c-bin", b"\xff")])
    wire.connection.send_head(stream_id, [("again", "no")])
    wire.connection.send(stream_id, b"m")
    wire.connection.finish(stream_id, [("t", "u")])
    head, _, trailers = wire.response(stream_id)
    assert head[2:] == [("a", "b"), ("c-bin", "/w")]
    assert trailers[-1] == ("t", "u")


def test_rejected_path(wire: ServerWire) -> None:
    """A call rejected by its route fails without producing an event."""
    stream_id, sent = wire.call(REJECTED)
    assert wire.feed(sent) == []
    assert wire.status(stream_id) == (200, 12, "unknown method Refused for service t.S")
    assert wire.connection.open_streams == 0


def test_client_cancellation(wire: ServerWire) -> None:
    """RST_STREAM cancels a call only while its response is pending."""
    stream_id = wire.request()
    wire.expect(Cancelled, rst(stream_id))
    wire.connection.reply(stream_id, b"into the void")
    wire.connection.fail(stream_id, 1, "into the void")
    assert wire.output() == b""
    stream_id = wire.round_trip(b"in time")
    assert wire.feed(rst(stream_id)) == []


def test_reset_before_complete_message(wire: ServerWire) -> None:
    """An incomplete unary call is never reported to the shell."""
    for part in (b"", message(b"hello")[:7]):
        stream_id = wire.next_id()
        head = wire.head(stream_id, call_fields())
        assert wire.feed(head, data(stream_id, part), rst(stream_id)) == []
    assert wire.connection.open_streams == 0


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"", "no message in a single-message call"),
        (message(b"a") * 2, "more than one message in a single-message call"),
        (message(b"abc")[:-1], "unexpected EOF"),
        (b"\0\0\0", "unexpected EOF"),
        (
            message(b"abc", 1),
            "grpc: compressed flag set with identity or empty encoding",
        ),
        (message(b"abc", 7), "grpc: received unexpected payload format 7"),
    ],
)
def test_unary_call_requires_one_message(content: bytes, text: str) -> None:
    """A unary call without exactly one complete message fails with INTERNAL."""
    wire = ServerWire()
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields())
    assert wire.feed(head, data(stream_id, content, END)) == []
    assert wire.status(stream_id) == (200, 13, text)
    assert wire.connection.open_streams == 0


@pytest.mark.parametrize("path", [UNARY, STREAM])
def test_oversized_message(path: str) -> None:
    """An oversized message is rejected as soon as its length prefix arrives."""
    wire = ServerWire(message_bytes_max=100)
    stream_id = wire.next_id()
    head = wire.head(stream_id, call_fields(path))
    events = wire.feed(head, data(stream_id, message(b"x" * 101)[:20]))
    assert len(select(Cancelled, events)) == (path == STREAM)
    frames = wire.frames()
    text = "grpc: received message larger than max (101 vs. 100)"
    assert wire.status(stream_id, frames) == (200, 8, text)
    assert frames[-1].kind == FrameType.RST_STREAM
    stream_id, sent = wire.call(path, b"y" * 100)
    assert wire.feed(sent)


def test_compressed_messages() -> None:
    """gzip is accepted, and the size limit applies after decompression."""
    wire = ServerWire(message_bytes_max=1000)

    def call(body: bytes) -> tuple[int, bytes]:
        stream_id = wire.next_id()
        head = wire.head(stream_id, call_fields(UNARY, ("grpc-encoding", "gzip")))
        return stream_id, head + data(stream_id, message(body, 1), END)

    largest, too_large = gzip.compress(b"z" * 1000), gzip.compress(b"z" * 1001)
    assert wire.expect(Request, call(largest)[1]).message == b"z" * 1000
    for body, code in ((too_large, 8), (b"not gzip", 13), (largest[:-9], 13)):
        stream_id, sent = call(body)
        assert wire.feed(sent) == []
        assert wire.status(stream_id)[1] == code


def test_unknown_encoding(wire: ServerWire) -> None:
    """An unknown encoding fails with UNIMPLEMENTED and lists the supported ones."""
    stream_id, sent = wire.call(UNARY, b"x", ("grpc-encoding", "snappy"))
    assert wire.feed(sent) == []
    headers = dict(wire.response(stream_id)[0])
    assert headers["grpc-status"] == "12"
    text = 'grpc: Decompressor is not installed for grpc-encoding "snappy"'
    assert headers["grpc-message"] == text
    assert headers["grpc-accept-encoding"] == "identity,gzip"


def test_hold_and_release(wire: ServerWire) -> None:
    """A held stream buffers its messages and half-close until it is released."""
    stream_id = wire.start(STREAM)
    wire.connection.hold(stream_id)
    sent = [data(stream_id, message(b"%d" % index)) for index in range(3)]
    assert wire.feed(*sent, data(stream_id, b"", END)) == []
    events = wire.connection.release(stream_id)
    assert types(events) == [MessageReceived] * 3 + [HalfClosed]
    assert [e.message for e in select(MessageReceived, events)] == [b"0", b"1", b"2"]
    assert wire.connection.release(stream_id) == []


def test_blocked_stream_becomes_writable() -> None:
    """``send`` returns the queue size; ``Writable`` fires once when it drains."""
    wire = ServerWire(stream_high_bytes=100_000, stream_low_bytes=50_000)
    stream_id = wire.start(STREAM)
    queued = 0
    while queued < 100_000:
        queued = wire.connection.send(stream_id, bytes(10_000))
        assert queued >= 0
    assert (
        wire.connection.queue_size(stream_id) == queued == wire.connection.queued_bytes
    )
    wire.output()
    more = window(0, 10_005) + window(stream_id, 10_005)
    batches = [wire.feed(more) for _ in range(12)]
    assert [type(event) for events in batches for event in events] == [Writable]
    assert wire.connection.queue_size(stream_id) == wire.connection.queued_bytes
    wire.feed(rst(stream_id))
    assert wire.connection.queued_bytes == 0


def test_no_writable_after_stream_ends() -> None:
    """``Writable`` is dropped once the shell finishes or resets the stream."""
    wire = ServerWire(stream_high_bytes=1000, stream_low_bytes=500)
    for reset in (False, True):
        stream_id = wire.start(STREAM)
        wire.connection.pause()
        assert wire.connection.send(stream_id, bytes(2000)) >= 1000
        wire.connection.resume()
        wire.connection.pause()
        assert wire.connection.send(stream_id, bytes(2000)) >= 1000
        wire.connection._sender.paused = False
        wire.connection._sender.pump()
        assert wire.connection.pending
        if reset:
            wire.connection.reset(stream_id, ErrorCode.CANCEL)
        else:
            wire.connection.finish(stream_id)
        assert wire.connection.take_pending() == []
        wire.connection.resume()
        wire.output()


def test_small_message_does_not_overtake_large_one() -> None:
    """A message sent between two ``output`` calls follows the queued data."""
    wire = ServerWire(output_bytes_max=1000)
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, b"large" * 10_000)
    out = wire.connection.output()
    wire.connection.send(stream_id, b"small")
    wire.connection.finish(stream_id)
    out += [wire.output()]
    frames = parse_frames(b"".join(out))
    _, content, _ = wire.response(stream_id, frames)
    assert content == message(b"large" * 10_000) + message(b"small")
