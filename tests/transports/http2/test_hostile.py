"""Hostile clients: every attack is bounded and reported with the right error code."""

from __future__ import annotations

from collections import Counter
from math import inf

import pytest

from revstore_http2.codes import PREFACE, ErrorCode, FrameType, Setting
from revstore_http2.events import (
    Cancelled,
    ConnectionFailed,
    MessageReceived,
    Request,
    StreamAborted,
)
from tests.support.http2.wire import (
    ACK,
    END,
    STREAM,
    UNARY,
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


def test_rapid_reset() -> None:
    """Resetting new streams beyond the burst limit triggers ENHANCE_YOUR_CALM."""
    wire = ServerWire(resets_burst=50, resets_per_s=10)
    for _ in range(50):
        wire.feed(rst(wire.start(STREAM)))
    stream_id = wire.start(STREAM)
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, rst(stream_id)).hostile


def test_reset_budget_refills() -> None:
    """The budget refills over time and as calls complete, so normal use is allowed."""
    wire = ServerWire(resets_burst=5, resets_per_s=1)
    for index in range(200):
        stream_id = wire.request()
        if index % 2:
            wire.connection.reply(stream_id, b"x")
        else:
            wire.feed(rst(stream_id))
    assert not wire.connection.closed
    for _ in range(50):
        wire.now += 1
        wire.feed(rst(wire.start(STREAM)))
    assert not wire.connection.closed


@pytest.mark.parametrize("in_flight", [1, 4])
@pytest.mark.parametrize("answer", ["send", "reply", "fail"])
def test_cancelling_answered_calls_is_not_an_attack(
    answer: str, in_flight: int
) -> None:
    """etcd's ``KeepAliveOnce`` resets its stream after each response."""
    wire = ServerWire(resets_burst=5, resets_per_s=1)
    arguments = (14, "no leader") if answer == "fail" else (b"x",)
    for _ in range(100):
        stream_ids = [wire.start(STREAM) for _ in range(in_flight)]
        for stream_id in stream_ids:
            getattr(wire.connection, answer)(stream_id, *arguments)
        wire.feed(*map(rst, stream_ids))
    assert not wire.connection.closed


def test_answered_call_pays_for_one_reset() -> None:
    """Resetting it again and again is still an attack."""
    wire = ServerWire(resets_burst=5, resets_per_s=1)
    stream_id = wire.start(STREAM)
    wire.connection.send(stream_id, b"x")
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, *[rst(stream_id)] * 7).hostile


def test_stream_error_flood() -> None:
    """Stream errors that make the server send RST_STREAM are rate-limited too."""
    wire = ServerWire(errors_burst=20, errors_per_s=1)
    events = []
    for _ in range(21):
        stream_id = wire.start(STREAM)
        events += wire.feed(window(stream_id, 0))
    assert isinstance(events[-1], ConnectionFailed)
    assert events[-1].hostile
    assert wire.goaway().code == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("part", [b"", b"x", bytes(10_000)])
def test_continuation_flood(part: bytes) -> None:
    """An endless header block is limited by both size and frame count."""
    wire = ServerWire(header_block_bytes_max=65_536, continuations_max=64)
    wire.feed(wire.head(1, call_fields(), 0))
    flood = [frame(FrameType.CONTINUATION, 0, 1, part)] * 100
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, *flood).hostile


def test_header_bomb() -> None:
    """A small block that repeats a large field exceeds the decoded size limit."""
    wire = ServerWire(header_list_bytes_max=16_384)
    large = ("x", "y" * 3000)
    wire.feed(wire.head(wire.next_id(), call_fields(STREAM, large)))
    stream_id = wire.next_id()
    block = wire.encoder.encode([*call_fields(), *[large] * 1000])
    assert len(block) < 4096
    wire.feed(frame(1, 4, stream_id, block))
    assert wire.status(stream_id)[0] == 431


@pytest.mark.parametrize(
    "sent",
    [
        ping(b"12345678", ACK),
        frame(FrameType.PRIORITY, 0, 1, bytes(5)),
        frame(0xEE, 0, 0, b""),
        frame(FrameType.SETTINGS, ACK, 0),
        data(1, b""),
        frame(FrameType.GOAWAY, 0, 0, bytes(8)),
    ],
)
def test_cheap_frame_flood(sent: bytes) -> None:
    """No-op frames above the rate limit trigger ENHANCE_YOUR_CALM."""
    wire = ServerWire(controls_burst=100, controls_per_s=50)
    wire.start(STREAM)
    for _ in range(20):
        wire.feed(sent * 40)
        wire.now += 1
    assert not wire.connection.closed
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, sent * 101).hostile


def test_settings_flood() -> None:
    """SETTINGS frames have their own rate limit."""
    wire = ServerWire(settings_burst=10, settings_per_s=1)
    sent = settings((Setting.INITIAL_WINDOW_SIZE, 1)) * 11
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, sent).hostile


def test_repeated_setting(wire: ServerWire) -> None:
    """A setting repeated many times in one frame is applied once."""
    stream_id = wire.start(STREAM)
    pairs = [(Setting.INITIAL_WINDOW_SIZE, size % 7) for size in range(2000)]
    wire.feed(settings(*pairs))
    wire.output()
    wire.connection.send(stream_id, bytes(10))
    assert wire.data_sizes() == [1999 % 7]


def test_unread_ping_acks() -> None:
    """PING acks do not pile up for a client that never reads."""
    wire = ServerWire(controls_queued_max=100, ping_idle_interval_s=0)
    wire.connection.pause()
    assert wire.must_fail(ErrorCode.ENHANCE_YOUR_CALM, ping() * 101).hostile
    wire = ServerWire(controls_queued_max=100, ping_idle_interval_s=0)
    for _ in range(101):
        wire.feed(ping())
        wire.output()
    assert not wire.connection.closed


def test_zero_window() -> None:
    """With a zero window, streams that would exceed the queue limit are reset."""
    wire = ServerWire(queued_bytes_max=100_000)
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 0)))
    stream_ids = [wire.round_trip(bytes(10_000)) for _ in range(12)]
    assert wire.connection.queued_bytes <= 100_000
    resets = wire.resets()
    assert resets == dict.fromkeys(stream_ids[9:], ErrorCode.ENHANCE_YOUR_CALM)
    events = wire.connection.take_pending()
    assert {type(event) for event in events} <= {StreamAborted, Cancelled}
    # The other streams still work.
    wire.feed(window(stream_ids[0], 20_000))
    assert wire.response(stream_ids[0])[1] == message(bytes(10_000))


def test_stalled_response_times_out() -> None:
    """A finished response times out if it gets no credit.

    Progress restarts the timer, and unfinished responses are exempt.
    """
    wire = ServerWire(stall_timeout_s=100, tick_interval_s=inf, keepalive_interval_s=0)
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 10)))
    stream_ids = [wire.round_trip(bytes(100)) for _ in range(2)]
    stream = wire.start(STREAM)
    wire.connection.send(stream, bytes(100))
    wire.output()
    assert wire.tick(5.0) == []
    assert wire.connection.next_tick() == 105
    wire.feed(window(stream_ids[0], 10))
    wire.output()
    assert wire.tick(50.0) == []
    assert types(wire.tick(105.0)) == [StreamAborted]
    assert wire.resets() == {stream_ids[1]: ErrorCode.ENHANCE_YOUR_CALM}
    assert wire.connection.next_tick() == 150
    wire.tick(1000.0)
    assert wire.resets() == {stream_ids[0]: ErrorCode.ENHANCE_YOUR_CALM}
    assert wire.connection.open_streams == 1
    assert wire.connection.next_tick() == inf


def test_excess_streams_before_limit_is_known() -> None:
    """If a client does not know the stream limit yet, only its excess calls fail."""
    wire = ServerWire(streams_max=10, errors_burst=5, errors_per_s=1)
    sent = [wire.call(UNARY)[1] for _ in range(500)]
    wire.feed(*sent)
    assert not wire.connection.closed
    assert set(wire.resets().values()) == {ErrorCode.REFUSED_STREAM}
    assert wire.connection.open_streams == 10


def test_single_response_may_exceed_queue_limit() -> None:
    """A response of any size is sent if nothing else is queued."""
    wire = ServerWire(queued_bytes_max=10_000)
    stream_id, sent = wire.call(UNARY)
    wire.feed(sent, window(0, 1 << 20), window(stream_id, 1 << 20))
    wire.connection.reply(stream_id, bytes(200_000))
    assert wire.response(stream_id)[1] == message(bytes(200_000))


def test_stalled_stream_does_not_block_others(wire: ServerWire) -> None:
    """A stream without credit does not delay other streams."""
    stalled = wire.start(STREAM)
    wire.connection.send(stalled, bytes(64_000))
    wire.feed(window(0, 10_000_000))
    wire.connection.send(stalled, bytes(1_000_000))
    wire.skip()
    assert wire.connection.queue_size(stalled) > 0
    stream_id = wire.round_trip(bytes(10_000))
    assert wire.response(stream_id)[1] == message(bytes(10_000))


def test_replies_respect_connection_window(wire: ServerWire) -> None:
    """Many small responses together stay within the connection window."""
    calls = [wire.call(UNARY) for _ in range(10)]
    wire.feed(*(sent for _, sent in calls))
    for stream_id, _ in calls:
        wire.connection.reply(stream_id, bytes(9_995))
    sizes = wire.data_sizes()
    assert sum(sizes) == 65_535
    wire.feed(window(0, 100_000))
    sizes += wire.data_sizes()
    assert sum(sizes) == 100_000
    assert wire.connection.open_streams == 0


def test_streams_take_turns(wire: ServerWire) -> None:
    """Streams blocked on the connection window are served round-robin."""
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, 1 << 20)))
    stream_ids = [wire.start(STREAM) for _ in range(3)]
    for stream_id in stream_ids:
        wire.connection.send(stream_id, bytes(200_000))
    wire.output()
    wire.feed(window(0, 16_384 * 6))
    order = [f.stream_id for f in wire.frames(FrameType.DATA)]
    assert sorted(order[:3]) == sorted(order[3:6]) == stream_ids


def test_output_batches_are_bounded() -> None:
    """Each ``output`` batch is bounded, however large the windows are."""
    wire = ServerWire(output_bytes_max=100_000, queued_bytes_max=1 << 30)
    largest = (1 << 31) - 1
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, largest)))
    wire.feed(window(0, largest - 65_535))
    wire.output()
    stream_id = wire.start(STREAM)
    for _ in range(100):
        wire.connection.send(stream_id, bytes(100_000))
    sizes = []
    while pieces := wire.connection.output():
        sizes.append(sum(map(len, pieces)))
    assert max(sizes) < 120_000
    assert sum(sizes) > 10_000_000
    assert wire.connection.queued_bytes == 0


def test_no_data_while_paused(wire: ServerWire) -> None:
    """No operation emits DATA between ``pause`` and ``resume``."""
    wire.round_trip(b"")
    stream = wire.start(STREAM)
    first = wire.request()
    wire.skip()
    wire.connection.pause()
    wire.connection.send(stream, b"abc")
    wire.connection.reply(first, b"def")
    wire.feed(window(0, 1000), settings((Setting.INITIAL_WINDOW_SIZE, 70_000)))
    assert FrameType.DATA not in [f.kind for f in wire.frames()]
    wire.connection.resume()
    contents = {f.stream_id: f.payload for f in wire.frames(FrameType.DATA)}
    assert contents == {stream: message(b"abc"), first: message(b"def")}


def test_unfinished_messages_are_bounded() -> None:
    """Credit beyond the window is reserved per message, from a bounded pool."""
    wire = ServerWire(
        message_bytes_max=1_000_000,
        stream_window_bytes=10_000,
        unfinished_bytes_max=3_000_000,
    )
    stream_ids = [wire.start(UNARY) for _ in range(6)]
    body = message(bytes(1_000_000))
    for stream_id in stream_ids:
        wire.feed(data(stream_id, body[:10_000]))
    assert wire.credit() == dict.fromkeys(stream_ids[:3], len(body) - 10_000)
    # Resetting or completing a message frees its reservation for the next stream.
    wire.feed(rst(stream_ids[1]))
    assert list(wire.credit()) == [stream_ids[3]]
    *parts, last = split(body[10_000:], 16_000)
    for part in parts:
        assert wire.feed(data(stream_ids[0], part)) == []
    assert wire.expect(Request, data(stream_ids[0], last, END)).message == body[5:]
    assert list(wire.credit()) == [stream_ids[4]]
    for stream_id in stream_ids[2:]:
        wire.feed(rst(stream_id))
    wire.output()
    stream_id = wire.start(UNARY)
    wire.feed(data(stream_id, body[:10_000]))
    assert list(wire.credit()) == [stream_id]


def test_credit_is_replenished() -> None:
    """A long-lived stream never exhausts the stream or connection window."""
    wire = ServerWire(stream_window_bytes=20_000, connection_window_bytes=65_536)
    stream_id = wire.start(STREAM)
    credit = Counter({0: 65_536, stream_id: 20_000})
    received = 0
    for size in [7_000, 1, 16_000, 12_000, 0, 50_000] * 20:
        body = message(bytes(size))
        while body:
            available = min(16_384, credit[0], credit[stream_id])
            assert available > 0, "the sender is stuck"
            part, body = body[:available], body[available:]
            events = wire.feed(data(stream_id, part))
            received += sum(isinstance(event, MessageReceived) for event in events)
            credit[0] -= len(part)
            credit[stream_id] -= len(part)
            credit += wire.credit()
    assert received == 120


@pytest.mark.parametrize("separate_reads", [False, True])
def test_credit_is_replenished_on_fast_path(separate_reads: bool) -> None:
    """Unary calls consume connection credit and get it back."""
    wire = ServerWire(connection_window_bytes=65_536)
    credit = 65_536
    for _ in range(200):
        stream_id = wire.next_id()
        head, body = wire.head(stream_id, call_fields()), message(bytes(1000))
        assert credit >= len(body), "the sender is stuck"
        if separate_reads:
            wire.feed(head)
            wire.feed(data(stream_id, body, END))
        else:
            wire.feed(head, data(stream_id, body, END))
        credit -= len(body)
        wire.connection.reply(stream_id, b"")
        for f in wire.frames(FrameType.WINDOW_UPDATE):
            assert not f.stream_id
            credit += f.number
    assert credit <= 65_536


def test_held_messages_are_bounded() -> None:
    """A held stream's buffer is bounded by credit and by message count."""
    wire = ServerWire(held_messages_max=10, stream_window_bytes=1000)
    stream_id = wire.start(STREAM)
    wire.connection.hold(stream_id)
    wire.feed(data(stream_id, message(b"") * 10))
    assert wire.output() == b""
    wire.feed(data(stream_id, message(b"")))
    assert dict(wire.response(stream_id)[0])["grpc-status"] == "8"


def test_slow_preface() -> None:
    """A client that never completes the preface times out."""
    wire = ServerWire(preface_timeout_s=10, handshake=False)
    wire.feed(PREFACE[:20])
    assert wire.connection.next_tick() == 10
    assert wire.tick(9.9) == []
    (event,) = wire.tick(10.0)
    assert isinstance(event, ConnectionFailed)
    assert event.hostile
    assert wire.connection.closed


@pytest.mark.parametrize("offset", [3, 12])
def test_slow_frames(offset: int) -> None:
    """An incomplete frame times out; the timer restarts for each frame."""
    wire = ServerWire(frame_timeout_s=30)
    stream_id = wire.start(STREAM)
    sent = data(stream_id, message(b"abc"))
    for _ in range(3):
        wire.feed(sent[:offset])
        assert wire.tick(wire.now + 29) == []
        wire.feed(sent[offset:])
    wire.feed(sent[:offset])
    start = wire.now
    wire.now += 29
    wire.feed(sent[offset : offset + 1])
    (_, event) = wire.tick(start + 30)
    assert isinstance(event, ConnectionFailed)
    assert wire.goaway().code == ErrorCode.ENHANCE_YOUR_CALM


def test_scheduled_ticks_detect_incomplete_frame() -> None:
    """Ticking only at ``next_tick`` delays the timeout by at most one interval."""
    wire = ServerWire(frame_timeout_s=30, tick_interval_s=15)
    due = wire.connection.next_tick()
    wire.now = 20.0
    wire.feed(data(wire.start(STREAM), message(b"abc"))[:12])
    while not wire.connection.closed:
        wire.tick(due)
        assert due <= 20 + 30 + 15
        due = wire.connection.next_tick()
    assert wire.goaway().code == ErrorCode.ENHANCE_YOUR_CALM


def test_slow_header_block() -> None:
    """An incomplete header block times out even if frames keep arriving."""
    wire = ServerWire(frame_timeout_s=30)
    wire.feed(wire.head(1, call_fields(), 0))
    for second in range(1, 30):
        wire.now = float(second)
        wire.feed(frame(FrameType.CONTINUATION, 0, 1, b""))
    assert types(wire.tick(30.0)) == [ConnectionFailed]
    assert wire.goaway().code == ErrorCode.ENHANCE_YOUR_CALM


def test_trickled_frame_is_not_recopied(wire: ServerWire) -> None:
    """A frame that arrives byte by byte is not concatenated after every read."""
    stream_id = wire.start(UNARY)
    sent = data(stream_id, message(bytes(16_000)), END)
    for byte in split(sent[:-1], 1):
        assert wire.feed(byte) == []
    assert len(wire.connection._reader.pieces) > 16_000
    wire.expect(Request, sent[-1:])


def test_failed_streams_do_not_pile_up() -> None:
    """Without credit, they are reset and freed; successful responses keep waiting."""
    wire = ServerWire(blocked_ends_max=3)
    connection = wire.connection
    connection.reply(wire.request(), bytes(100_000))  # Uses up the connection's window.
    failed = [wire.start(STREAM) for _ in range(50)]
    for stream_id in failed:
        connection.send(stream_id, b"x")
        connection.fail(stream_id, 14, "ended")
    connection.reply(wire.request(), b"x")
    assert wire.resets() == dict.fromkeys(failed[2:], ErrorCode.INTERNAL_ERROR)
    assert connection.open_streams == 4
    assert len(connection._sender._ready) <= 2 * 4
