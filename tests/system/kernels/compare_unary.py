"""The HTTP/2 kernels: the same input gives the same events, tables and output."""

import random

import hpack
import msgspec

from revstore.common import kernels
from revstore_http2.codes import PREFACE, Setting
from revstore_http2.errors import HeaderListTooLargeError, HpackError
from revstore_http2.events import HalfClosed, MessageReceived, Request
from revstore_http2.hpack import Decoder
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from tests.support.http2.traffic import client_traffic
from tests.support.http2.wire import (
    ACK,
    END,
    STREAM,
    UNARY,
    call_fields,
    data,
    flush,
    frame,
    message,
    route,
    settings,
    split,
    window,
)

CALLS = 120
LONG_CASES = 1_000_000
TIMEOUTS = ("5S", "7m", "0n", "soon", "", "S", "12", "123456789u", "1:2H", "99999999H")
EXTRA_FIELDS = (
    *[()] * 8,
    *([("grpc-timeout", value)] for value in TIMEOUTS),
    *([("content-length", value)] for value in ("5", "8", "45")),
    [("token", "a")],
)


def routine_traffic(rng, has_credits):
    """Return runs of calls with repeated headers, as real clients send them."""
    encoder, bodies = hpack.Encoder(), []
    pieces = [PREFACE, settings((Setting.INITIAL_WINDOW_SIZE, rng.choice((40, 65535))))]
    pieces += frame(4, ACK, 0), window(0, rng.choice((1, 10**6)))
    kinds = [call_fields(UNARY, *rng.choice(EXTRA_FIELDS)) for _ in range(2)]
    for stream_id in range(1, 2 * CALLS, 2):
        fields = rng.choice(kinds) if rng.random() < 0.98 else call_fields(STREAM)
        pieces.append(frame(1, 4, stream_id, encoder.encode(fields)))
        for _ in range(rng.choice((0, 1, 1, 2)) if has_credits else 0):
            pieces.append(window(stream_id, rng.choice((5, 5, 5, 5, 0, 2**31 - 41))))
        body = message(rng.randbytes(rng.choice((0, 3, 40, 41, 2000))))
        bodies.append(data(stream_id, body, END))
        if rng.random() < 0.4:
            rng.shuffle(bodies)
            pieces += bodies
            bodies.clear()
    return pieces + bodies


def deadline_traffic(rng):
    """Return calls and streams as grpc-go sends them: each block changes the table."""
    encoder = hpack.Encoder()
    credit = Setting.INITIAL_WINDOW_SIZE, rng.choice((100, 65535, 65535))
    pieces = [PREFACE, settings(credit), frame(4, ACK, 0)]
    pieces.append(window(0, rng.choice((1, 10**6))))
    token = ("token", rng.randbytes(rng.choice((8, 400))).hex())
    for stream_id in range(1, 2 * CALLS, 2):
        timeout = f"{rng.randrange(10 ** rng.randint(1, 8)) + 1}{rng.choice('numSMH')}"
        extra = [token, ("grpc-timeout", timeout, rng.random() < 0.1)]
        if rng.random() < 0.1:
            # Every Huffman code but those that make a value invalid.
            text = bytes(rng.choices(range(256), k=rng.choice((0, 9, 9, 200, 4100))))
            extra.append(
                ("any", text.translate(None, b"\0\r\n \t"), rng.random() < 0.5)
            )
        if rng.random() < 0.03:
            extra += rng.choice(EXTRA_FIELDS)
        if rng.random() < 0.01:
            encoder.header_table_size = rng.choice((0, 100, 1000, 4096))
        path = rng.choice((UNARY, UNARY, STREAM))
        # The last calls repeat a block, whose indexes then refer to other fields.
        if stream_id < 2 * CALLS - 4:
            fields = call_fields(path, *extra)
            block = encoder.encode(fields, huffman=rng.random() < 0.9)
        pieces.append(frame(1, 4, stream_id, block))
        sizes = rng.choices((0, 9, 41), k=rng.randrange(4) if path == STREAM else 0)
        pieces += [data(stream_id, message(bytes(size))) for size in sizes]
        last = message(bytes(rng.choice((4, 25, 40))))
        last = last if path == UNARY or rng.random() < 0.2 else b""
        for _ in range(rng.choice((0, 0, 1, 3))):
            cut = rng.randint(0, len(last))
            pieces.append(data(stream_id, last[:cut]))
            last = last[cut:]
        pieces.append(data(stream_id, last, END))
        if rng.random() < 0.7:
            code = rng.choice((8, 8, 2**32 - 1)).to_bytes(4)
            pieces.append(frame(3, 0, max(1, stream_id - rng.choice((0, 2, 20))), code))
    # A stream that was never opened.
    pieces.append(frame(3, 0, rng.choice((0, 2, 2 * CALLS + 1)), bytes(4)))
    return pieces


def damage(rng, pieces):
    """Change a bit of some frames, mostly near their start, or repeat a frame."""
    for _ in range(rng.choice((1, 1, 4))):
        at = rng.randrange(4, len(pieces))
        piece = bytearray(pieces[at])
        if rng.random() < 0.2:
            pieces.insert(rng.randrange(at, len(pieces)), pieces[at])
        else:
            offset = rng.randrange(min(len(piece), rng.choice((15, 15, 999))))
            piece[offset] ^= 1 << rng.randrange(8)
            pieces[at] = bytes(piece)


def table(server):
    decoder = server._blocks.decoder
    return [msgspec.structs.astuple(field) for field in decoder._entries], decoder._size


def serve(chunks, limits, seed):
    """Return everything that an echo server reports and sends, step by step."""
    rng, trace, requests = random.Random(seed), [], []
    server = ServerConnection(route, limits, now=0.0)
    for chunk in chunks:
        events = server.receive(chunk, 0.0)
        requests += [event for event in events if type(event) is Request]
        queued = [
            server.send(event.stream_id, event.message * rng.choice((1, 1, 1, 300)))
            for event in events
            if type(event) is MessageReceived
        ]
        queued += [
            server.send_all(event.stream_id, [event.message] * rng.choice((1, 3, 500)))
            for event in events
            if type(event) is MessageReceived and rng.random() < 0.3
        ]
        if rng.random() < 0.1 and events and type(events[0]) is MessageReceived:
            rng.choice((server.hold, server.finish))(events[0].stream_id)
        for event in events:
            if type(event) is HalfClosed and rng.random() < 0.7:
                server.finish(event.stream_id, rng.choice(((), (), (), [("a", "b")])))
        if rng.random() < 0.1:
            rng.choice((server.pause, server.resume, server.resume))()
        if rng.random() < 0.002:
            server.drain(0.0)
        if rng.random() < 0.7:
            replies = [r.message * rng.choice((1, 1, 1, 1, 30)) for r in requests]
            server.reply_all([r.stream_id for r in requests], replies)
            requests.clear()
        fields = [(type(event), *msgspec.structs.astuple(event)) for event in events]
        state = server.open_streams, server._opened, server._receiver.received
        state += server._sender.window, None if server.closed else table(server)
        state += queued, server._sender.budget, server._rates._resets.used
        state += server.buffered_bytes, server.queued_bytes, {**server._streams.credits}
        state += server._sender.sent_since_ping, len(server.pending)
        streams = [
            s and (s.credit, s.send_window, s.active, s.head_sent, s.remote_closed)
            for s in server._streams.open.values()
        ]
        trace.append((repr(fields), flush(server), state, streams))
    return trace


def compare_blocks(rng):
    """The kernel reads a block as Python does, or else declines it."""
    from revstore_http2.hpack_kernel import read_block

    for _ in range(40):
        text = bytearray(hpack.Encoder().huffman_coder.encode(rng.randbytes(3)))
        text[-1] ^= rng.choice((0, 0, 1, 4))
        text += b"\xff" * rng.choice((0, 0, 0, 1, 4))
        block = b"\x40\x01a" + bytes([0x80 | len(text)]) + text
        block += bytes(rng.choices(b"\0\1\x0f\x2f\x7e\x7f\x80\xbe\xbf\xff", k=5))
        block = block[: len(block) - rng.choice((0, 1, 2, 3, 4, 5, 5, 5, 6))]
        ours = read_block(Decoder(100), block)
        try:
            expected = Decoder(100).decode(block).pairs()
        except (HpackError, HeaderListTooLargeError):
            expected = None
        assert (None if ours == "headers" else ours.headers.pairs()) == expected, block


def compare_traffic(rng, pieces, seed):
    if seed % 2:
        damage(rng, pieces)
    chunks = split(b"".join(pieces), rng.choice((50, 700, 9000, 10**6)))
    limits = Limits()
    if seed % 5 == 4:
        limits = Limits(
            streams_max=rng.choice((3, 20, 999)),
            message_bytes_max=40,
            stream_high_bytes=rng.choice((100, 10**6)),
            stream_low_bytes=50,
            output_bytes_max=rng.choice((300, 10**6)),
            resets_burst=rng.choice((5, 999)),
            stream_window_bytes=rng.choice((60, 65535)),
            header_list_bytes_max=rng.choice((500, 65535)),
        )
    declined = kernels.declines["unary", "headers"]
    compiled = serve(chunks, limits, seed)
    if seed == 0:
        assert kernels.declines["unary", "headers"] - declined < CALLS / 20
    with kernels.suspended():
        for step, expected in zip(compiled, serve(chunks, limits, seed), strict=True):
            assert step == expected


def compare(seed):
    rng = random.Random(seed)
    if seed % 4 < 3:
        pieces = routine_traffic(rng, has_credits=seed % 3 == 2)
    else:
        pieces = client_traffic(seed, CALLS, True)
    compare_traffic(rng, pieces, seed)
    compare_traffic(rng, deadline_traffic(rng), seed)
    compare_blocks(rng)
    return 2 * CALLS
