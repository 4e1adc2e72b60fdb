"""Connection timers: keepalive in both directions, and draining."""

from __future__ import annotations

from math import inf

import pytest

from revstore_http2.codes import PREFACE, ErrorCode, FrameType
from revstore_http2.events import ConnectionFailed, Drained, Request
from tests.support.http2.wire import (
    ACK,
    STREAM,
    UNARY,
    ClientWire,
    ServerWire,
    call_fields,
    frame,
    ping,
    rst,
    types,
)


def _ping_at(wire: ServerWire, now: float) -> bool:
    """Send a ping and return True if the connection survives."""
    wire.now = now
    wire.feed(ping())
    return not wire.connection.closed


def test_too_many_pings() -> None:
    """Repeated pings less than 5 s apart trigger too_many_pings, as in etcd."""
    wire = ServerWire(ping_min_interval_s=5)
    wire.start(STREAM)
    assert _ping_at(wire, 0)
    assert _ping_at(wire, 4.9)
    assert _ping_at(wire, 9.8)
    assert not _ping_at(wire, 14.7)
    goaway = wire.goaway()
    assert goaway.code == ErrorCode.ENHANCE_YOUR_CALM
    assert goaway.payload[8:] == b"too_many_pings"


def test_pings_at_minimum_interval() -> None:
    """Pings at the minimum interval are allowed while a call is open."""
    wire = ServerWire(ping_min_interval_s=5)
    wire.start(STREAM)
    assert all(_ping_at(wire, 5.0 * index) for index in range(100))


def test_idle_client_pings(wire: ServerWire) -> None:
    """An idle client may ping only once every two hours by default."""
    assert [_ping_at(wire, 10.0 * index) for index in range(4)] == [True] * 3 + [False]
    wire = ServerWire(ping_idle_interval_s=5)
    assert all(_ping_at(wire, 10.0 * index) for index in range(20))


def test_sending_data_resets_ping_strikes(wire: ServerWire) -> None:
    """Bandwidth estimation pings do not count as strikes while data flows."""
    stream_id = wire.start(STREAM)
    for index in range(100):
        wire.connection.send(stream_id, b"x")
        assert _ping_at(wire, index * 0.001)


def test_fast_path_reply_resets_ping_strikes(wire: ServerWire) -> None:
    """A unary response also resets the strike count."""
    wire.start(STREAM)
    for index in range(100):
        wire.round_trip(b"x")
        assert _ping_at(wire, index * 0.001)


def test_keepalive_timeout() -> None:
    """A silent client is pinged after the interval and dropped after the timeout."""
    wire = ServerWire(
        keepalive_interval_s=60, keepalive_timeout_s=20, tick_interval_s=inf
    )
    wire.now = 100.0
    wire.start(STREAM)
    assert wire.connection.next_tick() == 160
    wire.connection.tick(159.9)
    assert wire.output() == b""
    wire.connection.tick(160.0)
    (probe,) = wire.frames()
    assert (probe.kind, probe.flags) == (FrameType.PING, 0)
    assert wire.connection.next_tick() == 180
    wire.now = 179.0
    assert wire.feed(ping(probe.payload, ACK)) == []
    wire.connection.tick(180.0)
    assert wire.output() == b""
    wire.connection.tick(239.0)
    wire.output()
    events = wire.tick(259.0)
    assert isinstance(events[-1], ConnectionFailed)
    assert wire.connection.next_tick() == inf


def test_keepalive_can_be_disabled() -> None:
    """An interval of 0 disables keepalive."""
    wire = ServerWire(keepalive_interval_s=0, tick_interval_s=inf)
    assert wire.connection.next_tick() == inf


def test_keepalive_before_handshake() -> None:
    """No ping is sent before the handshake, and the next tick is never in the past."""
    wire = ServerWire(keepalive_interval_s=1, handshake=False)
    wire.tick(1.0)
    assert wire.frames(FrameType.PING) == []
    assert wire.connection.next_tick() == 2


def test_client_keepalive() -> None:
    """A client pings the server after a period of inactivity."""
    client = ClientWire(keepalive_interval_s=20)
    client.connection.call(UNARY)
    client.output()
    client.connection.tick(20.0)
    assert client.frames()[-1].kind == FrameType.PING


def test_drain_takes_two_steps(wire: ServerWire) -> None:
    """New streams are accepted until the client has seen the first GOAWAY."""
    stream_id = wire.request()
    wire.connection.drain(0.0)
    first, probe = wire.frames()
    assert (first.kind, first.code) == (FrameType.GOAWAY, ErrorCode.NO_ERROR)
    assert first.number == (1 << 31) - 1
    # A call that raced with the first GOAWAY is accepted.
    in_flight, sent = wire.call(UNARY)
    wire.expect(Request, sent)
    wire.feed(ping(probe.payload, ACK))
    (second,) = wire.frames()
    assert second.number == in_flight
    _, sent = wire.call(UNARY)
    assert wire.feed(sent) == []
    wire.connection.reply(stream_id, b"x")
    wire.response(stream_id)
    assert not wire.connection.closed
    wire.connection.reply(in_flight, b"y")
    assert wire.connection.closed
    assert types(wire.connection.take_pending()) == [Drained]
    wire.response(in_flight)


def test_goaway_last_stream_id_never_increases(wire: ServerWire) -> None:
    """Clients retry calls above the last stream id, so it must never increase."""
    running = wire.request()
    wire.connection.drain(0.0)
    wire.tick(5.0)
    _, late = wire.call(UNARY)
    assert wire.feed(late) == []
    wire.output()
    wire.feed(frame(FrameType.DATA, 0, 0, b"no stream"))
    assert wire.goaway().number == running


@pytest.mark.parametrize("acked", [False, True])
def test_drain_without_calls(acked: bool) -> None:
    """An idle connection finishes draining on the PING ack or the timeout."""
    wire = ServerWire(drain_timeout_s=5)
    wire.connection.drain(0.0)
    _, probe = wire.frames()
    assert not wire.connection.closed
    assert wire.connection.next_tick() == 5
    if acked:
        wire.feed(ping(probe.payload, ACK))
    else:
        wire.tick(5.0)
    assert wire.connection.closed
    assert wire.goaway().code == ErrorCode.NO_ERROR


def test_drain_ends_when_last_call_is_reset(wire: ServerWire) -> None:
    """A draining connection closes when the client resets its last call."""
    streams = [wire.start(STREAM), wire.start(UNARY)]
    wire.connection.drain(0.0)
    wire.tick(5.0)
    for stream_id in streams:
        assert not wire.connection.closed
        wire.feed(rst(stream_id))
    assert wire.connection.closed


def test_drain_before_preface() -> None:
    """Draining times out normally if it starts before the client's preface."""
    wire = ServerWire(handshake=False)
    wire.connection.drain(0.0)
    wire.feed(PREFACE)
    wire.tick(5.0)
    assert wire.connection.closed


def test_close(wire: ServerWire) -> None:
    """A closed connection produces no events and no output."""
    stream_id = wire.start(STREAM)
    wire.connection.close(ErrorCode.NO_ERROR, "bye")
    goaway = wire.goaway()
    assert goaway.payload[8:] == b"bye"
    assert wire.connection.send(stream_id, b"x") == -1
    wire.connection.fail(stream_id, 1, "x")
    wire.connection.reset(stream_id, ErrorCode.CANCEL)
    wire.connection.drain(0.0)
    wire.connection.close()
    assert wire.feed(wire.head(3, call_fields())) == []
    assert wire.connection.connection_lost() == []
    assert wire.output() == b""
    assert wire.connection.next_tick() == inf
