"""Fuzzing with mutated traffic and a shell that acts at random."""

from __future__ import annotations

from random import Random

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore_http2.client import ClientConnection
from revstore_http2.codes import PREFACE, ErrorCode, FrameType
from revstore_http2.connection import Connection
from revstore_http2.events import (
    CallEnded,
    Cancelled,
    Event,
    HttpRequest,
    Request,
    StreamAborted,
    StreamStarted,
)
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from revstore_http2.stream import EMPTY
from tests.support.http2.traffic import client_traffic
from tests.support.http2.wire import (
    ACK,
    HEAD,
    STREAM,
    UNARY,
    data,
    flush,
    frame,
    message,
    parse_frames,
    ping,
    route,
    rst,
    select,
    split,
    window,
)
from tests.support.http2.wire import settings as settings_frame

SMALL = Limits(
    message_bytes_max=400,
    stream_window_bytes=500,
    connection_window_bytes=65_535,
    unfinished_bytes_max=20_000,
    streams_max=20,
    held_messages_max=5,
    stream_high_bytes=1000,
    stream_low_bytes=500,
    queued_bytes_max=20_000,
    output_bytes_max=2000,
    header_list_bytes_max=2000,
    header_block_bytes_max=3000,
    plain_http=True,
)
"""Small enough for the traffic to hit the limits."""


def mutate(pieces: list[bytes], random: Random) -> list[bytes]:
    """Return a copy of the pieces with random mutations."""
    result = list(pieces)
    for _ in range(random.randrange(6)):
        index = random.randrange(1, len(result))
        piece = bytearray(result[index])
        match random.randrange(8):
            case 0 if piece:
                piece[random.randrange(len(piece))] ^= 1 << random.randrange(8)
            case 1 if piece:
                piece[random.randrange(min(9, len(piece)))] = random.randrange(256)
            case 2:
                start = random.randrange(len(piece) + 1)
                del piece[start : start + random.randrange(20)]
            case 3:
                start = random.randrange(len(piece) + 1)
                piece[start:start] = random.randbytes(random.randrange(20))
            case 4:
                piece *= random.randrange(5)
            case 5:
                other = random.randrange(1, len(result))
                result[index], result[other] = result[other], result[index]
                continue
            case 6:
                size = random.choice((0, 4, 5, 6, 8, 30, 500))
                kind, flags = random.randrange(12), random.randrange(256)
                stream_id = random.choice((0, 1, 2, 3, 5, 9, 99))
                piece += frame(kind, flags, stream_id, random.randbytes(size))
            case _:
                piece = bytearray()
        result[index] = bytes(piece)
    return result


def check(connection: Connection) -> None:
    """Assert the connection's internal invariants."""
    streams = [s for s in connection._streams.open.values() if s is not None]
    limits = connection.limits
    assert sum(stream.queued for stream in streams) == connection.queued_bytes
    assert all(sum(map(len, s.queue)) - s.sent == s.queued for s in streams)
    single_sender = sum(1 for stream in streams if stream.queued) <= 1
    assert connection.queued_bytes <= limits.queued_bytes_max or single_sender
    assert not EMPTY
    buffered = sum(len(s.body) + sum(map(len, s.held)) for s in streams)
    buffered += sum(len(s.message or b"") for s in streams)
    assert connection.buffered_bytes == buffered
    if not connection.closed:
        reserved = sum(stream.reserved for stream in streams)
        assert reserved + connection._pool.spare == connection._pool.size
    waiters = {s.stream_id for s in streams if s.wanted}
    assert set(connection._pool.waiters) == waiters
    waiting = {s.stream_id for s in streams if s.trailers is not None and s.queue}
    if isinstance(connection, ServerConnection):
        assert set(connection._sender.finishing) == waiting
    for stream in streams:
        assert stream.credit >= 0
        assert len(stream.held) <= limits.held_messages_max
        assert len(stream.body) <= limits.body_bytes_max + 5
        if stream.queue and stream.send_window > 0:
            assert stream.ready
    assert sum(map(len, connection._reader.pieces)) <= limits.frame_bytes_max + 9
    if connection.closed:
        assert not connection.open_streams


class EventChecker:
    """Checks that events follow the stream lifecycle."""

    def __init__(self) -> None:
        self.open: set[int] = set()
        self.ended: set[int] = set()

    def observe(self, events: list[Event]) -> list[int]:
        """Check the events and return their stream ids."""
        active = []
        for event in events:
            stream_id = getattr(event, "stream_id", None)
            if stream_id is None or isinstance(event, StreamAborted):
                continue
            if isinstance(event, Request | StreamStarted | HttpRequest):
                assert stream_id not in self.open | self.ended
                self.open.add(stream_id)
            else:
                assert stream_id in self.open, (stream_id, event)
            if isinstance(event, Cancelled | CallEnded):
                self.end(stream_id)
            active.append(stream_id)
        return active

    def end(self, stream_id: int) -> None:
        """Record that the shell is done with the stream."""
        self.open.discard(stream_id)
        self.ended.add(stream_id)


def _act(
    server: ServerConnection, checker: EventChecker, stream_id: int, random: Random
) -> None:
    """Perform a random shell action on the stream or the connection."""
    match random.randrange(12):
        case 0 | 1 | 2:
            server.reply(stream_id, random.randbytes(random.choice((0, 10, 700))))
            checker.end(stream_id)
        case 3:
            server.fail(stream_id, random.randrange(17), "f\u00e4il", b"d")
            checker.end(stream_id)
        case 4:
            server.reset(stream_id, ErrorCode.INTERNAL_ERROR)
            checker.end(stream_id)
        case 5 | 6:
            server.send(stream_id, random.randbytes(random.choice((0, 3, 900))))
        case 7:
            server.send_head(stream_id, [("a", "b")])
        case 8:
            server.hold(stream_id)
        case 9:
            server.respond(stream_id, 200, [("x", "y")], b"body")
            checker.end(stream_id)
        case 10:
            server.finish(stream_id)
            checker.end(stream_id)
        case _ if random.random() < 0.5:
            server.pause()


def _fuzz_server(seed: int) -> None:
    random = Random(seed)
    server = ServerConnection(route, SMALL, now=0.0)
    checker = EventChecker()
    pieces = mutate(client_traffic(seed, random.randrange(1, 25), True), random)
    sent = b"".join(pieces)
    position, now = 0, 0.0
    out = b""
    while position < len(sent) and not server.closed:
        size = random.choice((1, 9, 40, 400, 4000))
        events = server.receive(sent[position : position + size], now)
        position += size
        for stream_id in checker.observe(events):
            if stream_id in checker.open:
                _act(server, checker, stream_id, random)
        checker.open -= {e.stream_id for e in select(Cancelled, server.pending)}
        check(server)
        match random.randrange(12):
            case 0:
                checker.observe(server.resume())
            case 1:
                for stream_id in list(checker.open):
                    checker.observe(server.release(stream_id))
            case 2:
                now += random.choice((0.1, 3.0, 25.0, 130.0))
                checker.observe(server.tick(now))
            case 3 if random.random() < 0.1:
                server.drain(now)
        if random.random() < 0.8:
            out += flush(server)
        check(server)
    server.connection_lost()
    out += flush(server)
    assert server.closed
    check(server)
    _check_well_formed(out)
    _check_retry_safety(out, checker.open | checker.ended)


@pytest.mark.slow
@settings(max_examples=150)
@given(st.integers(0, 2**32))
def test_server_with_mutated_traffic(seed: int) -> None:
    """The server never raises or exceeds a limit; events and output stay valid."""
    _fuzz_server(seed)


@pytest.mark.parametrize("seed", range(40))
def test_server_with_fixed_seeds(seed: int) -> None:
    """The server passes the fuzz test for fixed seeds, reproducible by test id."""
    _fuzz_server(seed)


def _check_retry_safety(out: bytes, started: set[int]) -> None:
    """Assert that no started call is reported as safe to retry.

    Clients retry a call that gets CANCEL or REFUSED_STREAM, or whose stream id is
    higher than the last stream id in GOAWAY.
    """
    last_stream = 2**31
    for f in parse_frames(out):
        if f.kind == FrameType.RST_STREAM and f.stream_id in started:
            assert f.code not in (ErrorCode.CANCEL, ErrorCode.REFUSED_STREAM)
        elif f.kind == FrameType.GOAWAY:
            last_id = f.number
            assert max(started, default=0) <= last_id <= last_stream
            last_stream = last_id


def _check_well_formed(out: bytes) -> None:
    """Assert that the output has only complete frames and valid header blocks."""
    decoder = hpack.Decoder()
    for f in parse_frames(out):
        assert len(f.payload) <= 16_384
        if f.kind == 1:
            assert f.flags & 4
            decoder.decode(f.payload)


@settings(max_examples=60)
@given(st.binary(max_size=300), st.integers(1, 50))
def test_server_with_random_bytes(noise: bytes, size: int) -> None:
    """Random bytes after the preface never raise, and the connection ends."""
    server = ServerConnection(route, SMALL, now=0.0)
    server.receive(PREFACE + settings_frame(), 0.0)
    for piece in split(noise, size):
        server.receive(piece, 0.0)
        check(server)
    server.tick(1e6)
    assert server.closed


@settings(max_examples=100)
@given(st.integers(0, 2**32))
def test_client_with_mutated_traffic(seed: int) -> None:
    """The client maintains its invariants, and every call ends."""
    random = Random(seed)
    client = ClientConnection("h:1", SMALL, now=0.0)
    encoder = hpack.Encoder()
    checker = EventChecker()
    pieces = [settings_frame((3, 30)), frame(4, ACK, 0), window(0, 10_000)]
    for stream_id in range(1, random.randrange(3, 40), 2):
        pieces.append(frame(1, 4, stream_id, encoder.encode(HEAD)))
        body = random.randbytes(random.choice((0, 390)))
        pieces.append(data(stream_id, message(body)))
        if random.random() < 0.8:
            end = [("grpc-status", str(random.randrange(3))), ("grpc-message", "%41")]
            pieces.append(frame(1, 5, stream_id, encoder.encode(end)))
        else:
            pieces.append(random.choice((rst(stream_id), window(stream_id, 5), ping())))
    # ``mutate`` never changes the first piece, so prepend an empty one.
    sent = b"".join(mutate([b"", *pieces], random))
    position = 0
    while position < len(sent) and not client.closed:
        while client.can_call and random.random() < 0.7:
            body = random.randbytes(random.choice((0, 50, 2000)))
            single = random.random() < 0.7
            stream_id = client.call(UNARY, body) if single else client.call(STREAM)
            checker.open.add(stream_id)
            if not single:
                client.send(stream_id, body)
                if random.random() < 0.5:
                    client.half_close(stream_id)
        if checker.open and random.random() < 0.1:
            stream_id = random.choice(sorted(checker.open))
            client.reset(stream_id, ErrorCode.CANCEL)
            checker.end(stream_id)
        size = random.choice((1, 30, 500))
        checker.observe(client.receive(sent[position : position + size], 0.0))
        position += size
        check(client)
        if random.random() < 0.8:
            flush(client)
    checker.observe(client.connection_lost())
    assert not checker.open, "a call never ended"
    check(client)
