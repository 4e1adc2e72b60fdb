"""The "grpc" transport's use of a ``ShortStreamFunction``."""

import asyncio

import pytest

from revstore import errors
from revstore.errors import Code
from revstore.interfaces.transport import (
    BATCH_CALLS_MAX,
    Method,
    MethodKind,
    ShortStreamFunction,
    StreamHandler,
)
from revstore_grpc.short_streams import ANSWERED_MAX, HANDOVER_S, MESSAGE_BYTES_MAX
from revstore_http2.codes import ErrorCode, Setting
from revstore_net import deadlines
from tests.support.http2.streams import StreamClient, make_server
from tests.support.http2.wire import END, HEAD, OK, data, message, rst, window

pytestmark = pytest.mark.usefixtures("virtual_time")

PATH = "/t.S/Short"


class Handler(StreamHandler):
    def __init__(self, log, stream):
        self._log = log
        self._stream = stream

    def on_answered(self, message):
        self._log.append(b"answered " + message)

    def on_message(self, message):
        self._stream.send(b"slow " + message)

    def on_cancel(self):
        self._log.append(b"canceled")


class Service:
    """Answers first messages up to the first "no"."""

    def __init__(self, *settings, **options):
        self.log = []
        self.batches = []
        function = ShortStreamFunction(lambda s: Handler(self.log, s), self.answer)
        method = Method(PATH, MethodKind.BIDI_STREAM, stream=function)
        self.counts = method.counts
        self.server = make_server({PATH: method}, **options)
        self.client = StreamClient(self.server, PATH, *settings)

    def answer(self, metadata, messages):
        self.batches.append((metadata.get("token"), len(messages)))
        if b"raise" in messages:
            raise RuntimeError
        count = [*messages, b"no"].index(b"no")
        return [b"fast " + each for each in messages[:count]]

    def open(self, *messages, first_id=1, **metadata):
        client = self.client
        client.send(
            *(
                client.start(first_id + 2 * index, each, metadata=metadata.items())
                for index, each in enumerate(messages)
            )
        )

    def bodies(self):
        return [parts[1] for _, parts in sorted(self.client.received().items())]


async def test_short_streams_need_no_handler():
    """They are answered, ended and counted without one."""
    service = Service()
    service.open(b"a", b"b", b"c", token="t")
    service.client.send(data(1, b"", END), rst(3), data(5, b"", END), rst(5))
    await asyncio.sleep(2 * HANDOVER_S)
    assert service.client.received() == {
        1: [dict(HEAD), message(b"fast a"), dict(OK)],
        3: [dict(HEAD), message(b"fast b")],
        5: [dict(HEAD), message(b"fast c")],
    }
    counts = service.counts
    assert (counts.started, counts.succeeded) == (3, 2)
    assert counts.failed == {Code.CANCELLED: 1}
    assert service.log == []
    assert service.client.link.last_metadata["token"] == "t"


async def test_batches_have_identical_metadata():
    """No stream is served under another's token."""
    service = Service()
    client = service.client
    tokens = "a" * (BATCH_CALLS_MAX + 1) + "ba"
    client.send(
        *(
            client.start(1 + 2 * index, b"", metadata=[("token", token)])
            for index, token in enumerate(tokens)
        )
    )
    assert max(size for _, size in service.batches) <= BATCH_CALLS_MAX
    served = "".join(token * size for token, size in service.batches)
    assert sorted(served) == sorted(tokens)


@pytest.mark.parametrize("unusual", [b"no", b"raise", bytes(MESSAGE_BYTES_MAX + 1)])
async def test_handler_gets_what_is_not_answered(unusual):
    """That is a declined message, one that the service fails on, and a large one."""
    service = Service()
    service.open(unusual)
    assert service.bodies() == [message(b"slow " + unusual)]
    assert (service.log, service.counts.started) == ([], 1)


@pytest.mark.parametrize("is_one_read", [False, True])
async def test_second_message_follows_the_first(is_one_read):
    """The handler learns of the first one, and answers only the second."""
    service = Service()
    pieces = service.client.start(1, b"a"), data(1, message(b"b"))
    for piece in [b"".join(pieces)] if is_one_read else pieces:
        service.client.send(piece)
    assert service.bodies() == [message(b"fast a") + message(b"slow b")]
    assert (service.log, service.counts.started) == ([b"answered a"], 1)


async def test_lasting_stream_gets_its_handler_and_deadline():
    """Each time, although nothing more arrives."""
    service = Service()
    for stream_id in (1, 3):
        service.log.clear()
        service.open(b"a", first_id=stream_id, **{"grpc-timeout": "1S"})
        await asyncio.sleep(HANDOVER_S + 0.01)
        assert service.log == [b"answered a"]
        await asyncio.sleep(deadlines.lifetime_s(1))
        assert service.log == [b"answered a", b"canceled"]


async def test_answered_streams_are_bounded():
    """Further ones get their handlers at once."""
    service = Service((Setting.INITIAL_WINDOW_SIZE, 100))
    service.open(*[b""] * ANSWERED_MAX)
    service.open(b"", first_id=9999)
    assert service.bodies() == [message(b"fast ")] * ANSWERED_MAX + [message(b"slow ")]


async def test_limit_on_streams():
    """An answered stream counts until its client ends it."""
    service = Service(concurrent_streams_max=2)
    service.open(b"a", b"b", b"c")
    assert service.client.received()[5] == [ErrorCode.REFUSED_STREAM]
    service.client.send(rst(1))
    service.open(b"d", first_id=7)
    assert service.client.received()[7][1] == message(b"fast d")


async def test_response_waits_for_credit():
    """It counts as the server's backlog meanwhile, and the trailers follow it."""
    service = Service((Setting.INITIAL_WINDOW_SIZE, 3))
    service.open(b"a")
    service.client.send(data(1, b"", END))
    assert service.client.received()[1] == [dict(HEAD), message(b"fast a")[:3]]
    assert service.server.backlog.total == len(message(b"fast a")) - 3
    service.client.send(window(1, 100))
    assert service.client.received()[1] == [dict(HEAD), message(b"fast a"), dict(OK)]


async def test_drain():
    """Answered streams end like others, and new ones do not reach the service."""
    service = Service()
    service.open(b"a")
    service.server.draining = True
    service.client.link.drain()
    service.open(b"b", first_id=3)
    received = service.client.received()
    assert received[1][2]["grpc-message"] == errors.STOPPED.message
    assert received[3][0]["grpc-message"] == errors.STOPPED.message
    assert len(service.batches) == 1


async def test_disconnect():
    """Answered streams count as canceled, and never get a handler."""
    service = Service()
    service.open(b"a", b"b")
    service.client.link.abort()
    await asyncio.sleep(2 * HANDOVER_S)
    assert (service.log, service.counts.failed) == ([], {Code.CANCELLED: 2})
