"""A WINDOW_UPDATE between a call's headers and its message, as grpcio sends it."""

import hpack
import pytest

from revstore.common import kernels
from revstore_http2.codes import PREFACE, WINDOW_MAX, ErrorCode, Setting
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from tests.support.http2.wire import (
    ACK,
    END,
    UNARY,
    ServerWire,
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


@pytest.mark.parametrize("has_body", [False, True])
def test_settings_may_not_overflow_the_credit(has_body):
    """The credit counts towards the largest window (RFC 9113, section 6.9.2)."""
    wire = ServerWire()
    wire.feed(window(wire.start(UNARY), CREDIT))
    if has_body:
        wire.feed(data(1, message(b"request"), END))
    wire.feed(settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX - CREDIT)))
    assert not wire.connection.closed
    too_large = settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX - CREDIT + 1))
    wire.must_fail(ErrorCode.FLOW_CONTROL_ERROR, too_large)
