"""Generates realistic client traffic."""

from __future__ import annotations

from random import Random

import hpack

from revstore_http2.codes import PREFACE, FrameType, Setting
from tests.support.http2.wire import (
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
        remaining = _call(random, encoder, 2 * call + 1, resets)
        # Header blocks must be sent in the order they were encoded.
        while remaining and remaining[0][3] in (
            FrameType.HEADERS,
            FrameType.CONTINUATION,
        ):
            pieces.append(remaining.pop(0))
        waiting.append(remaining)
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
    offset = random.randrange(len(body) + 1)
    if random.random() < 0.3:
        pieces += (
            data(stream_id, body[:offset]),
            window(stream_id, 50),
            data(stream_id, body[offset:]),
        )
        pieces.append(data(stream_id, b"", END))
    else:
        pieces.append(data(stream_id, body, END))
    if resets and random.random() < 0.1:
        pieces[-1:] = [rst(stream_id)]
    else:
        pieces.append(window(stream_id, 100_000))
    return pieces
