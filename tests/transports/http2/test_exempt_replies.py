"""Large responses that the shell has made room for."""

import hpack
import pytest

from revstore_http2.codes import PREFACE, Setting
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from tests.support.http2.wire import (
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

LENGTH, CALLS, AMPLE = 300_000, 8, 10_000_000
LIMITS = Limits(output_bytes_max=1_000_000, queued_bytes_max=LENGTH)


@pytest.mark.parametrize("frame_bytes", [16_384, AMPLE])
@pytest.mark.parametrize("stream_window", [100_000, AMPLE])
@pytest.mark.parametrize("connection_credit", [100_000, 400_000, AMPLE])
def test_responses_leave_within_the_budget_or_are_counted(
    frame_bytes, stream_window, connection_credit
):
    """No response is reset, and all that stays in memory counts in full."""
    server, encoder = ServerConnection(route, LIMITS, now=0.0), hpack.Encoder()
    preferences = settings(
        (Setting.INITIAL_WINDOW_SIZE, stream_window),
        (Setting.MAX_FRAME_SIZE, frame_bytes),
    )
    start = PREFACE + preferences + frame(4, ACK, 0) + window(0, connection_credit)
    server.receive(start, 0.0)
    # The first response adds its headers to the table, which opens the fast path.
    lengths = [0] + [LENGTH] * CALLS
    for stream_id, length in zip(range(1, 100, 2), lengths, strict=False):
        head = frame(1, 4, stream_id, encoder.encode(call_fields(UNARY)))
        server.receive(head + data(stream_id, message(b"request"), END), 0.0)
        server.exempt_reply(stream_id, length)
        server.reply(stream_id, bytes(length))

    def assert_unsent_responses_count():
        held = server.queued_bytes + server.retained_bytes
        assert held == server.open_streams * len(message(bytes(LENGTH)))

    # The frame that uses up the budget may exceed it.
    assert CALLS - server.open_streams <= LIMITS.output_bytes_max // LENGTH + 1
    assert_unsent_responses_count()
    flush(server)
    assert_unsent_responses_count()
    has_credit = stream_window == connection_credit == AMPLE
    assert (server.open_streams == 0) == has_credit
