"""A WINDOW_UPDATE between a call's headers and its message, as grpcio sends it."""

import hpack
import pytest

from revstore.common import kernels
from revstore_http2 import Limits, ServerConnection
from revstore_http2.codes import PREFACE, Setting
from tests.http2.wire import (
    ACK,
    END,
    UNARY,
    call_fields,
    data,
    flush,
    frame,
    message,
    route,
    settings,
    window,
)

WINDOW, CREDIT = 100, 7


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("size", [WINDOW - 5, WINDOW + CREDIT - 5, WINDOW + CREDIT - 4])
def test_credit_is_kept_until_the_response(size, is_split):
    """The response may use exactly the window and the credit, which is then dropped."""
    server, body = ServerConnection(route, Limits(), now=0.0), message(b"request")
    start = PREFACE + settings((Setting.INITIAL_WINDOW_SIZE, WINDOW)) + frame(4, ACK, 0)
    head = frame(1, 4, 1, hpack.Encoder().encode(call_fields(UNARY)))
    declined = kernels.declines.total()
    server.receive(start + head + window(1, CREDIT), 0.0)
    if is_split:
        server.receive(data(1, body[:3]), 0.0)
    (request,) = server.receive(data(1, body[3 if is_split else 0 :], END), 0.0)
    assert is_split or kernels.declines.total() == declined
    server.reply(request.stream_id, bytes(size))
    flush(server)
    assert server.open_streams == (size + 5 > WINDOW + CREDIT)
    assert not server._streams.credits
