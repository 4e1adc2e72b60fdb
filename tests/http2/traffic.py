"""Generated client traffic, and a shell that responds to it."""

from __future__ import annotations

from random import Random

import hpack

from revstore_http2 import ServerConnection
from revstore_http2.codes import PREFACE, FrameType, Setting
from revstore_http2.events import (
    Event,
    HalfClosed,
    HttpRequest,
    MessageReceived,
    Request,
    StreamStarted,
)
from tests.http2.wire import (
    ACK,
    END,
    REJECTED,
    STREAM,
    UNARY,
    call_fields,
    data,
    frame,
    message,
    ping,
    rst,
    settings,
    window,
)


def client_traffic(seed: int, calls: int, resets: bool = False) -> list[bytes]:
    """Return a well-behaved client's frames, with calls interleaved."""
    random = Random(seed)
    encoder = hpack.Encoder()
    waiting: list[list[bytes]] = []
    pieces = [PREFACE, settings((Setting.INITIAL_WINDOW_SIZE, 100)), frame(4, ACK, 0)]
    pieces.append(window(0, 1_000_000))
    for call in range(calls):
        rest = _call(random, encoder, 2 * call + 1, resets)
        # Header blocks must be sent in the order they were encoded.
        while rest and rest[0][3] in (FrameType.HEADERS, FrameType.CONTINUATION):
            pieces.append(rest.pop(0))
        waiting.append(rest)
        for _ in range(random.randrange(4)):
            queue = random.choice(waiting)
            if queue:
                pieces.append(queue.pop(0))
        if random.random() < 0.2:
            pieces.append(random.choice((ping(), frame(77, 1, 5, b"?"), window(0, 9))))
    for queue in waiting:
        pieces += queue
    return pieces


def _call(
    random: Random, encoder: hpack.Encoder, stream_id: int, resets: bool
) -> list[bytes]:
    path = random.choice((UNARY, UNARY, UNARY, STREAM, REJECTED))
    fields = call_fields(path)
    if random.random() < 0.7:
        fields.append(("grpc-timeout", f"{random.randrange(10**6)}u"))
    if random.random() < 0.2:
        fields.append(("token", str(random.randrange(3))))
    block = encoder.encode(fields)
    if random.random() < 0.2:
        pieces = [frame(1, 0, stream_id, block[:5]), frame(9, 4, stream_id, block[5:])]
    elif random.random() < 0.2:
        pieces = [frame(1, 0x2C, stream_id, b"\x03" + bytes(5) + block + bytes(3))]
    else:
        pieces = [frame(1, 4, stream_id, block)]
    body = message(random.randbytes(random.choice((0, 3, 40, 300))))
    if path == STREAM:
        body = body * random.randrange(3)
    cut = random.randrange(len(body) + 1)
    if random.random() < 0.3:
        pieces += (
            data(stream_id, body[:cut]),
            window(stream_id, 50),
            data(stream_id, body[cut:]),
        )
        pieces.append(data(stream_id, b"", END))
    else:
        pieces.append(data(stream_id, body, END))
    if resets and random.random() < 0.1:
        pieces[-1:] = [rst(stream_id)]
    else:
        pieces.append(window(stream_id, 100_000))
    return pieces


class Shell:
    """Responds to server events and records them."""

    def __init__(self) -> None:
        self.calls: dict[int, list[object]] = {}
        """Event history by stream id."""
        self.others: list[Event] = []

    def handle(self, server: ServerConnection, events: list[Event]) -> None:
        """Record each event and respond to it."""
        for event in events:
            stream_id = getattr(event, "stream_id", None)
            if stream_id is None:
                self.others.append(event)
                continue
            history = self.calls.setdefault(stream_id, [])
            history.append(type(event).__name__)
            if isinstance(event, Request):
                history += (
                    event.message,
                    event.timeout_s,
                    event.head.metadata.get("token"),
                )
                if stream_id % 5:
                    server.reply(stream_id, event.message)
                else:
                    server.fail(stream_id, 9, "no")
            elif isinstance(event, StreamStarted):
                history += event.timeout_s, event.head.metadata.get("token")
                server.send_head(stream_id)
            elif isinstance(event, MessageReceived):
                history.append(event.message)
                server.send(stream_id, event.message)
            elif isinstance(event, HalfClosed):
                server.finish(stream_id)
            elif isinstance(event, HttpRequest):
                server.respond(stream_id, 404, [], event.body)


def exchange(server: ServerConnection, pieces: list[bytes]) -> tuple[Shell, bytes]:
    """Feed the pieces one by one; return the shell and the server's output."""
    shell = Shell()
    out: list[bytes] = []
    for piece in pieces:
        shell.handle(server, server.receive(piece, 0.0))
        while chunks := server.output():
            out += chunks
    shell.handle(server, server.take_pending())
    return shell, b"".join(out)
