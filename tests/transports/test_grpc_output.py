"""When and in which frames the "grpc" server writes its responses."""

import pytest

from revstore.interfaces.transport import Method, MethodKind, StreamHandler
from revstore_grpc.limits import BURST_BYTES_MAX
from revstore_http2.codes import INITIAL_WINDOW, FrameType
from tests.support.http2.streams import StreamClient, make_server
from tests.support.http2.wire import END, data, message, parse_frames

pytestmark = pytest.mark.usefixtures("virtual_time")

PATH = "/t.S/Call"


def start_call():
    """Return a client, and its call, which the server has not answered."""
    calls = []
    method = Method(PATH, MethodKind.UNARY, lambda call, _: calls.append(call))
    client = StreamClient(make_server({PATH: method}), PATH)
    client.send(client.start(1), data(1, message(b"request"), END))
    client.received()
    return client, calls.pop()


async def test_only_response_needs_no_later_flush():
    """It is written at once, and leaves nothing for the next iteration."""
    client, call = start_call()
    call.reply(b"response")
    assert message(b"response") in b"".join(client.socket.writes)
    assert not client.link.flush_scheduled


async def test_response_that_waits_for_credit_is_flushed_again():
    """That flush tells the backlog how much has left."""
    client, call = start_call()
    call.reply(bytes(2 * INITIAL_WINDOW))
    assert client.link.flush_scheduled


async def test_each_burst_is_one_frame():
    """No message is split, and the messages keep their order."""
    streams = []

    def open_stream(stream):
        streams.append(stream)
        return StreamHandler()

    method = Method(PATH, MethodKind.BIDI_STREAM, stream=open_stream)
    client = StreamClient(make_server({PATH: method}), PATH)
    client.send(client.start(1))
    client.received()
    sent = [bytes([number]) * 1500 for number in range(24)]
    for each in sent:
        streams[0].send(each)
    client.link.flush()
    frames = parse_frames(b"".join(client.socket.writes))
    payloads = [each.payload for each in frames if each.kind == FrameType.DATA]
    assert b"".join(payloads) == b"".join(map(message, sent))
    size = len(message(sent[0]))
    full = BURST_BYTES_MAX // size * size
    assert list(map(len, payloads)) == [size, full, full, 3 * size]
