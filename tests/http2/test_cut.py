"""Events and responses do not depend on how the input is split."""

from __future__ import annotations

import hpack
import pytest

from revstore_http2 import ClientConnection, ServerConnection
from revstore_http2.events import CallEnded, Event, MessageReceived, ResponseStarted
from tests.http2.traffic import Shell, client_traffic, exchange
from tests.http2.wire import (
    ACK,
    STREAM,
    UNARY,
    data,
    frame,
    message,
    parse_frames,
    ping,
    route,
    settings,
)

Streams = dict[int, list[object]]


def _server() -> ServerConnection:
    return ServerConnection(route, now=0.0)


def _responses(sent: bytes) -> Streams:
    """Return each stream's response, ignoring DATA frame boundaries."""
    decoder = hpack.Decoder()
    streams: Streams = {}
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
@pytest.mark.parametrize("seed", range(4))
def test_split_at_every_byte(seed: int) -> None:
    """Splitting the input in two at any position gives the same result."""
    sent = b"".join(client_traffic(seed, 5))
    whole, out = exchange(_server(), [sent])
    expected = _responses(out)
    for cut in range(1, len(sent)):
        shell, out = exchange(_server(), [sent[:cut], sent[cut:]])
        where = f"seed {seed}, cut at {cut}"
        assert shell.calls == whole.calls, where
        assert shell.others == whole.others == [], where
        assert _responses(out) == expected, where


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10, 25))
def test_single_bytes(seed: int) -> None:
    """Feeding byte by byte, frame by frame or all at once gives the same result."""
    pieces = client_traffic(seed, 25)
    sent = b"".join(pieces)
    whole, out = exchange(_server(), [sent])
    expected = _responses(out)
    for cut in (pieces, [sent[at : at + 1] for at in range(len(sent))]):
        shell, out = exchange(_server(), cut)
        assert shell.calls == whole.calls, f"seed {seed}"
        assert _responses(out) == expected, f"seed {seed}"
    assert sum("Request" in history for history in whole.calls.values()) > 5


def test_fast_path_matches_slow_path() -> None:
    """Responses are identical with the fast path disabled."""
    sent = client_traffic(99, 30)
    server = _server()
    whole, out = exchange(server, [b"".join(sent)])
    slow = _server()
    slow._quick_word_max = 0
    shell, other = exchange(slow, [b"".join(sent)])
    assert shell.calls == whole.calls
    assert _responses(other) == _responses(out)


def _client_run(pieces: list[bytes]) -> list[object]:
    client = ClientConnection("h:1", now=0.0)
    for path in (UNARY, STREAM, UNARY):
        client.call(path, b"x")
    events: list[Event] = []
    for piece in pieces:
        events += client.receive(piece, 0.0)
        client.output()
    summary: list[object] = []
    for event in events:
        if isinstance(event, MessageReceived):
            summary.append((event.stream_id, event.message))
        elif isinstance(event, ResponseStarted | CallEnded):
            summary.append((event.stream_id, type(event), event.pairs))
        else:
            summary.append(event)
    return summary


def test_split_responses_at_every_byte() -> None:
    """A client produces the same events wherever its input is split."""
    encoder = hpack.Encoder()
    head = [(":status", "200"), ("content-type", "application/grpc"), ("a", "b")]
    pieces = [settings(), frame(4, ACK, 0)]
    for stream_id in (1, 5, 3):
        pieces.append(frame(1, 4, stream_id, encoder.encode(head)))
        pieces += data(stream_id, message(b"one") + message(b"two")[:4]), ping()
        pieces.append(data(stream_id, message(b"two")[4:]))
        pieces.append(frame(1, 5, stream_id, encoder.encode([("grpc-status", "0")])))
    sent = b"".join(pieces)
    expected = _client_run([sent])
    assert len(expected) == 12
    for cut in range(1, len(sent)):
        assert _client_run([sent[:cut], sent[cut:]]) == expected, f"cut at {cut}"


def test_stream_end_is_reported_once() -> None:
    """No stream produces more than one terminal event."""
    shell, _ = exchange(_server(), client_traffic(5, 200, resets=True))
    assert isinstance(shell, Shell)
    for stream_id, history in shell.calls.items():
        ends = [
            at
            for at, entry in enumerate(history)
            if entry in ("Request", "Cancelled", "HalfClosed")
        ]
        assert len(ends) <= 1, (stream_id, history)
