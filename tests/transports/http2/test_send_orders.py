"""Requests finish in whatever order a correct sender or proxy sends their frames."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from random import Random

import pytest

from revstore_http2.codes import FrameType, Status
from revstore_http2.events import (
    HttpRequest,
    MessageReceived,
    Request,
)
from tests.support.http2.wire import (
    END,
    STREAM,
    UNARY,
    ServerWire,
    data,
    message,
    split,
)

WINDOW = 2_000
MESSAGE_BYTES_MAX = 12_000
POOL = 30_000
STALL_S = 0.05
LIMITS = {
    "stream_window_bytes": WINDOW,
    "message_bytes_max": MESSAGE_BYTES_MAX,
    "unfinished_bytes_max": POOL,
    "credit_stall_s": STALL_S,
    "credit_progress_bytes": 500,
    "plain_http": True,
}
POST = [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "x")]


@dataclass
class Proxy:
    """Forwards frames, but sees only the first ``lookahead`` that it has not sent.

    With 1, any frame without credit blocks all others. With no limit, this is an
    ordinary client.
    """

    wire: ServerWire
    lookahead: int | None
    shed_above: int | None = None
    frames: deque[tuple[int, bytes, bool]] = field(default_factory=deque)
    credit: Counter[int] = field(default_factory=Counter)
    sent: dict[int, list[bytes]] = field(default_factory=dict)
    received: dict[int, list[bytes]] = field(default_factory=dict)
    refused: set[int] = field(default_factory=set)
    peak_bytes: int = 0
    tick_at: float = 15.0

    def open(self, kind: str, messages: list[bytes]) -> tuple[int, bytes]:
        """Start a request, and return its stream id and its body."""
        if kind == "plain":
            stream_id = self.wire.next_id()
            self.wire.feed(self.wire.head(stream_id, POST))
            body = messages[0]
        else:
            stream_id = self.wire.start(kind)
            body = b"".join(map(message, messages))
        self.credit[stream_id] = WINDOW
        self.sent[stream_id] = messages
        return stream_id, body

    def run(self) -> bool:
        """Send everything, or return False. Time passes only while all is blocked."""
        while self.frames:
            if not self._send_one():
                if self.tick_at > min(self.wire.now + STALL_S, 10.0):
                    return False
                self.wire.tick(self.tick_at)
                self.tick_at = self.wire.connection.next_tick()
            self._read()
        return True

    def _send_one(self) -> bool:
        blocked = set()
        for position, (stream_id, body, is_last) in enumerate(self.frames):
            if position == self.lookahead:
                break
            if stream_id in self.refused:
                del self.frames[position]
                return True
            size = min(len(body), self.credit[stream_id])
            if stream_id in blocked or (body and not size):
                blocked.add(stream_id)
                continue
            if size < len(body):
                self.frames[position] = stream_id, body[size:], is_last
            else:
                del self.frames[position]
            self.credit[stream_id] -= size
            flags = END if is_last and size == len(body) else 0
            self._feed(data(stream_id, body[:size], flags))
            return True
        return False

    def _feed(self, frame: bytes) -> None:
        connection = self.wire.connection
        for event in self.wire.feed(frame):
            if isinstance(event, Request | MessageReceived):
                self.received.setdefault(event.stream_id, []).append(event.message)
            elif isinstance(event, HttpRequest):
                self.received[event.stream_id] = [event.body]
                connection.respond(event.stream_id, 200)
        if connection.tick_moved:
            self.tick_at = connection.next_tick()
        if self.shed_above is not None:
            connection.shed_requests(self.shed_above)
        self.peak_bytes = max(self.peak_bytes, connection.buffered_bytes)

    def _read(self) -> None:
        for frame in self.wire.frames():
            if frame.kind == FrameType.WINDOW_UPDATE:
                self.credit[frame.stream_id] += frame.number
            elif frame.kind == FrameType.HEADERS:
                head = dict(self.wire.decode(frame.payload))
                if head[":status"] == "429" or "grpc-status" in head:
                    assert int(head.get("grpc-status", 8)) == Status.RESOURCE_EXHAUSTED
                    self.refused.add(frame.stream_id)


def queue_random_requests(proxy: Proxy, random: Random) -> None:
    """Interleave the frames of many requests, round-robin or at random."""
    queues = []
    for _ in range(random.choice((3, 12, 40))):
        kind = random.choice((UNARY, UNARY, UNARY, STREAM, "plain"))
        sizes = (1, WINDOW, random.randrange(1, MESSAGE_BYTES_MAX), MESSAGE_BYTES_MAX)
        count = random.randint(1, 4) if kind == STREAM else 1
        messages = [random.randbytes(random.choice(sizes)) for _ in range(count)]
        stream_id, body = proxy.open(kind, messages)
        parts = split(body, random.choice((700, 1_500, 16_000)))
        if random.random() < 0.3:
            parts.append(b"")
        last = len(parts) - 1
        queues.append(deque((stream_id, p, i == last) for i, p in enumerate(parts)))
    is_round_robin = random.random() < 0.5
    while queues:
        queue = queues.pop(0 if is_round_robin else random.randrange(len(queues)))
        proxy.frames.append(queue.popleft())
        if queue:
            queues.append(queue)


@pytest.mark.parametrize("lookahead", [1, 5, None])
def test_every_request_finishes(lookahead: int | None, long_run: bool) -> None:
    """No order deadlocks, and the pool needs only a few stalls to adapt."""
    for seed in range(2000 if long_run else 12):
        proxy = Proxy(ServerWire(**LIMITS), lookahead)
        queue_random_requests(proxy, Random(seed))
        assert proxy.run(), f"seed {seed} deadlocks"
        assert proxy.received == proxy.sent, f"seed {seed}"
        assert proxy.wire.now <= (10 * STALL_S if lookahead else 0), f"seed {seed}"


@pytest.mark.parametrize("lookahead", [1, None])
def test_requests_over_the_limit_fail(lookahead: int | None, long_run: bool) -> None:
    """Under a memory limit, each request either arrives whole or gets an error."""
    refused = 0
    for seed in range(2000 if long_run else 12):
        proxy = Proxy(ServerWire(**LIMITS), lookahead, shed_above=2 * POOL)
        queue_random_requests(proxy, Random(seed))
        assert proxy.run(), f"seed {seed} deadlocks"
        assert proxy.peak_bytes <= 2 * POOL, f"seed {seed}"
        assert proxy.refused != set(proxy.sent), f"seed {seed}"
        for stream_id in proxy.sent.keys() - proxy.refused:
            assert proxy.received[stream_id] == proxy.sent[stream_id], f"seed {seed}"
        refused += len(proxy.refused)
    assert refused


def fill_pool(proxy: Proxy) -> list[int]:
    """Start more large requests than the pool can serve; return their ids."""
    opened = [proxy.open(UNARY, [bytes(MESSAGE_BYTES_MAX)]) for _ in range(20)]
    proxy.frames.extend((stream_id, body[:WINDOW], False) for stream_id, body in opened)
    assert proxy.run()
    return [stream_id for stream_id, _ in opened]


def test_small_messages_do_not_wait_for_the_pool() -> None:
    """That holds even if no frame of their stream ends where a message does."""
    proxy = Proxy(ServerWire(**LIMITS), 1)
    fill_pool(proxy)
    stream_id, body = proxy.open(STREAM, [bytes(95)] * 200)
    parts = [body[:50], *split(body[50:], 100)]
    proxy.frames.extend((stream_id, part, False) for part in parts)
    assert proxy.run()
    assert len(proxy.received[stream_id]) == 200
    assert proxy.wire.now == 0


@pytest.mark.parametrize(
    ("step_bytes", "is_reading", "grows"),
    [(1, True, True), (1000, True, False), (1, False, False)],
)
def test_only_a_stall_grows_the_pool(
    step_bytes: int, is_reading: bool, grows: bool
) -> None:
    """A trickle does not hold up other messages, and real progress keeps the pacing."""
    proxy = Proxy(ServerWire(**LIMITS), None)
    wire, first = proxy.wire, fill_pool(proxy)[0]
    wire.connection.set_reading(is_reading)
    for _ in range(3):
        wire.feed(data(first, bytes(step_bytes)))
        wire.tick(wire.connection.next_tick())
    assert bool(wire.credit()) == grows
