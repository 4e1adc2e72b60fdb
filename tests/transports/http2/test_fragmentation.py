"""Events and responses do not depend on how the input is split."""

from __future__ import annotations

from collections import defaultdict
from random import Random

import hpack
import pytest
from msgspec.structs import replace

from revstore.common import kernels
from revstore_http2.client import ClientConnection
from revstore_http2.codes import PREFACE
from revstore_http2.events import (
    Cancelled,
    HalfClosed,
    MessageReceived,
    Request,
    StreamEvent,
    StreamStarted,
)
from revstore_http2.heads import ParsedHead
from revstore_http2.hpack import Headers
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from tests.support.http2.traffic import client_traffic
from tests.support.http2.wire import (
    ACK,
    END,
    HEAD,
    OK,
    STREAM,
    UNARY,
    call_fields,
    data,
    flush,
    frame,
    message,
    parse_frames,
    ping,
    route,
    settings,
    split,
)

ByStream = dict[int, list[object]]


class SlowServer(ServerConnection):
    """Gives every call a ``Stream``."""

    def _parse_head(self, headers: Headers) -> ParsedHead:
        parsed = headers.memo = replace(super()._parse_head(headers), fast=False)
        return parsed


def _serve(pieces: list[bytes], fast_path: bool = True) -> tuple[ByStream, ByStream]:
    """Feed the pieces to an echo server; return each stream's events and response."""
    server = (ServerConnection if fast_path else SlowServer)(route, now=0.0)
    calls: ByStream = defaultdict(list)
    out = b""
    for piece in (*pieces, b""):
        for event in server.receive(piece, 0.0):
            assert isinstance(event, StreamEvent)
            history = calls[event.stream_id]
            history += type(event), getattr(event, "message", None)
            if isinstance(event, Request | StreamStarted):
                history += event.timeout_s, event.head.metadata.get("token")
            match event:
                case Request(stream_id) if stream_id % 5:
                    server.reply(stream_id, event.message)
                case Request(stream_id):
                    server.fail(stream_id, 9, "no")
                case StreamStarted(stream_id):
                    server.send_head(stream_id)
                case MessageReceived(stream_id, body):
                    server.send(stream_id, body)
                case HalfClosed(stream_id):
                    server.finish(stream_id)
                case _:
                    pass
        out += flush(server)
    return calls, _responses(out)


def _responses(sent: bytes) -> ByStream:
    """Return each stream's response, ignoring DATA frame boundaries."""
    decoder = hpack.Decoder()
    streams: ByStream = {}
    for f in parse_frames(sent):
        response = streams.setdefault(f.stream_id, [])
        if f.kind == 1:
            response.append((decoder.decode(f.payload), f.flags))
        elif f.kind == 0:
            last = response.pop() if isinstance(response[-1], bytes) else b""
            response.append(last + f.payload)  # type: ignore[operator]  # bytes
        elif f.kind == 3:
            response.append(f)
    del streams[0]
    return streams


@pytest.mark.slow
@pytest.mark.sample("0")
@pytest.mark.parametrize("seed", range(4))
def test_split_at_every_byte(seed: int) -> None:
    """Splitting the input in two at any position gives the same result."""
    sent = b"".join(client_traffic(seed, 5))
    expected = _serve([sent])
    for offset in range(1, len(sent)):
        assert _serve([sent[:offset], sent[offset:]]) == expected, f"split at {offset}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10, 25))
def test_single_bytes(seed: int) -> None:
    """Feeding byte by byte, frame by frame or all at once gives the same result."""
    pieces = client_traffic(seed, 25)
    sent = b"".join(pieces)
    calls, responses = _serve([sent])
    assert _serve(pieces) == _serve(split(sent, 1)) == (calls, responses)
    assert sum(Request in history for history in calls.values()) > 5


def test_fast_path_matches_slow_path() -> None:
    """Responses are identical with the fast path disabled."""
    sent = b"".join(client_traffic(99, 30))
    assert _serve([sent], fast_path=False) == _serve([sent])


def _stream_log(seed: int) -> list[object]:
    """Send random frames, some invalid, on streams; return all events and output."""
    random, encoder = Random(seed), hpack.Encoder()
    limits = Limits(stream_window_bytes=65_535, message_bytes_max=9000)
    server = ServerConnection(route, limits, now=0.0)
    server.receive(PREFACE + settings() + frame(4, ACK, 0), 0.0)
    log: list[object] = []
    for stream_id in range(1, 40, 2):
        fields = call_fields(STREAM)
        if random.random() < 0.1:
            fields.append(("content-length", "13"))
        server.receive(frame(1, 4, stream_id, encoder.encode(fields)), 0.0)
        for _ in range(12):
            whole = message(bytes(random.choice((0, 8, 9000, 9000))))
            odd = [b"", whole[:3], message(b"a") * 2, message(b"", 1)]
            odd += whole[:-1], whole + b"\0", message(bytes(9001))
            body = whole if random.random() < 0.85 else random.choice(odd)
            sent = data(stream_id, body, random.choice((END, 8, *[0] * 30)))
            if random.random() < 0.05:
                sent = data(stream_id, b"", END)
            log += map(repr, server.receive(sent, 0.0))
            if random.random() < 0.1:
                command = random.choice((server.hold, server.release, server.finish))
                log.append(repr(command(stream_id)))
            log += flush(server), server.buffered_bytes
    return log


@pytest.mark.parametrize("seed", range(10))
def test_stream_fast_path_matches_reassembly(seed) -> None:
    """Events, errors and window updates are identical if every frame is reassembled."""
    expected = _stream_log(seed)
    with kernels.suspended():
        assert _stream_log(seed) == expected


def _client_events(pieces: list[bytes]) -> list[object]:
    client = ClientConnection("h:1", now=0.0)
    for path in (UNARY, STREAM, UNARY):
        client.call(path, b"x")
    return [repr(event) for piece in pieces for event in client.receive(piece, 0.0)]


def test_split_responses_at_every_byte() -> None:
    """A client produces the same events wherever its input is split."""
    encoder = hpack.Encoder()
    head = [*HEAD, ("a", "b")]
    pieces = [settings(), frame(4, ACK, 0)]
    for stream_id in (1, 5, 3):
        pieces.append(frame(1, 4, stream_id, encoder.encode(head)))
        pieces += data(stream_id, message(b"one") + message(b"two")[:4]), ping()
        pieces.append(data(stream_id, message(b"two")[4:]))
        pieces.append(frame(1, 5, stream_id, encoder.encode(OK)))
    sent = b"".join(pieces)
    expected = _client_events([sent])
    assert len(expected) == 12
    for offset in range(1, len(sent)):
        assert _client_events([sent[:offset], sent[offset:]]) == expected, (
            f"split at {offset}"
        )


def test_stream_end_is_reported_once() -> None:
    """No stream produces more than one terminal event."""
    calls, _ = _serve(client_traffic(5, 200, resets=True))
    ends = (Request, Cancelled, HalfClosed)
    for history in calls.values():
        assert sum(map(history.count, ends)) <= 1, history
    assert set(ends) <= {kind for history in calls.values() for kind in history}
