"""Checks of serving clients, by clause (T-01 to T-13).

Each check serves some methods through the transport under test and calls them as a
client. ``Harness`` creates both sides.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Protocol

from msgspec import structs

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import Channel, ChannelStream
from revstore.interfaces.transport import (
    Call,
    ClientServer,
    Method,
    MethodKind,
    ServeOptions,
    ServiceTable,
    Stream,
    StreamHandler,
    Transport,
)

TURNS = 100
"""Iterations of the event loop in which a server starts to drain."""
TIMEOUT_S = 20.0
"""Timeout of everything that a check awaits; only reached by checks that fail."""


class Harness(Protocol):
    """Creates the transport under test, and clients for its servers."""

    def transport(self) -> Transport:
        """Create a transport."""
        ...

    def serve_options(self) -> ServeOptions:
        """Return options for serving; with port 0, if the transport uses ports."""
        ...

    async def connect(self, server: ClientServer) -> Channel:
        """Open a channel to a server of the transport."""
        ...


Check = Callable[[Harness], Awaitable[None]]


def unary(path: str, function: Callable[[Call, bytes], None]) -> Method:
    """Return a unary method for a table."""
    return Method(path=path, kind=MethodKind.UNARY, unary=function)


def bidi(path: str, function: Callable[[Stream], StreamHandler]) -> Method:
    """Return a bidirectional streaming method for a table."""
    return Method(path=path, kind=MethodKind.BIDI_STREAM, stream=function)


def server_stream(path: str, function: Callable[[Stream], StreamHandler]) -> Method:
    """Return a method with one request and a stream of responses for a table."""
    return Method(path=path, kind=MethodKind.SERVER_STREAM, stream=function)


def make_table(*methods: Method) -> ServiceTable:
    """Return a table of these methods."""
    return {method.path: method for method in methods}


@asynccontextmanager
async def serving(
    harness: Harness, *methods: Method, options: ServeOptions | None = None
) -> AsyncIterator[tuple[Channel, ClientServer]]:
    """Serve these methods; yield a channel and the server."""
    transport = harness.transport()
    server = await transport.serve_clients(
        make_table(*methods), options or harness.serve_options()
    )
    try:
        client = await harness.connect(server)
        try:
            yield client, server
        finally:
            await client.close()
    finally:
        await server.drain(0)


async def until(condition: Callable[[], bool], what: str) -> None:
    """Run the event loop until a condition is true; ``what`` describes it."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TIMEOUT_S
    while not condition():
        assert loop.time() < deadline, f"timed out after {TIMEOUT_S} s: {what}"
        await asyncio.sleep(0.001)


async def expect_failure(work: Awaitable[object]) -> ApiError:
    """Return the error with which a call ends."""
    try:
        result = await asyncio.wait_for(work, TIMEOUT_S)
    except ApiError as error:
        return error
    raise AssertionError(f"the call returned {result!r} instead of an error")


async def receive(stream: ChannelStream) -> bytes | None:
    """Return the next message of a stream, with a timeout."""
    return await asyncio.wait_for(stream.receive(), TIMEOUT_S)


class Recorder(StreamHandler):
    """Records all callbacks and their threads."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.events: list[str] = []
        self.threads: set[int] = set()

    def _record(self, event: str) -> None:
        self.events.append(event)
        self.threads.add(threading.get_ident())

    def on_message(self, message: bytes) -> None:
        self._record("message " + message.decode())

    def on_half_close(self) -> None:
        self._record("half-close")

    def on_cancel(self) -> None:
        self._record("cancel")

    def on_writable(self) -> None:
        self._record("writable")


async def check_t01_first_response_wins(harness: Harness) -> None:
    """T-01: if a handler responds several times, the client gets the first response."""
    other = ApiError(5, "too late")

    def reply_first(call: Call, message: bytes) -> None:
        call.reply(b"first " + message)
        call.reply(b"second")
        call.fail(other)

    def fail_first(call: Call, message: bytes) -> None:
        call.fail(ApiError(9, message.decode()))
        call.reply(b"second")

    methods = unary("/t.S/Reply", reply_first), unary("/t.S/Fail", fail_first)
    async with serving(harness, *methods) as (client, _):
        assert await client.unary("/t.S/Reply", b"x") == b"first x"
        error = await expect_failure(client.unary("/t.S/Fail", b"why not"))
        assert error == ApiError(9, "why not")


async def check_t01_response_may_come_later(harness: Harness) -> None:
    """T-01: responses can be sent after the handler has returned, in any order."""
    waiting: dict[bytes, Call] = {}

    def park(call: Call, message: bytes) -> None:
        waiting[message] = call

    async with serving(harness, unary("/t.S/Park", park)) as (client, _):
        calls = {
            name: asyncio.ensure_future(client.unary("/t.S/Park", name))
            for name in (b"a", b"b", b"c")
        }
        await until(lambda: len(waiting) == 3, "three pending calls")
        for name in (b"c", b"a"):
            waiting[name].reply(b"response " + name)
            assert await calls[name] == b"response " + name
        waiting[b"b"].fail(ApiError(14, "not now"))
        assert await expect_failure(calls[b"b"]) == ApiError(14, "not now")


async def check_t01_empty_reply(harness: Harness) -> None:
    """T-01: an empty message is a valid response."""
    method = unary("/t.S/Empty", lambda call, message: call.reply(message))
    async with serving(harness, method) as (client, _):
        assert await client.unary("/t.S/Empty", b"") == b""


async def check_metadata_is_lower_case(harness: Harness) -> None:
    """T-08: handlers get the client's address, and metadata with lower-case names."""
    seen: list[tuple[Mapping[str, str], str]] = []

    def respond(call: Call, message: bytes) -> None:
        seen.append((call.metadata(), call.peer()))
        call.reply(b"")

    async with serving(harness, unary("/t.S/Note", respond)) as (client, _):
        await client.unary("/t.S/Note", b"", {"token": "abc", "hasleader": "true"})
    metadata, peer = seen[0]
    assert metadata["token"] == "abc"
    assert metadata["hasleader"] == "true"
    assert peer


async def check_unknown_paths(harness: Harness) -> None:
    """T-09: unknown methods and services are rejected with grpc-go's messages."""
    method = unary("/t.S/Known", lambda call, message: call.reply(b""))
    async with serving(harness, method) as (client, _):
        error = await expect_failure(client.unary("/t.S/Other", b""))
        assert error == ApiError(12, "unknown method Other for service t.S")
        error = await expect_failure(client.unary("/t.None/Known", b""))
        assert error == ApiError(12, "unknown service t.None")


async def check_t02_messages_in_order(harness: Harness) -> None:
    """T-02: messages arrive once and in order, followed by the half-close."""
    recorders: list[Recorder] = []

    def open_stream(stream: Stream) -> StreamHandler:
        recorders.append(Recorder(stream))
        return recorders[0]

    async with serving(harness, bidi("/t.S/In", open_stream)) as (client, _):
        stream = await client.bidi_stream("/t.S/In")
        for number in range(50):
            await stream.send(str(number).encode())
        await stream.half_close()
        await until(
            lambda: bool(recorders) and "half-close" in recorders[0].events,
            "the half-close",
        )
        recorders[0].stream.finish()
        assert await receive(stream) is None
    expected = [f"message {number}" for number in range(50)] + ["half-close"]
    assert recorders[0].events == expected


async def check_t02_nothing_after_cancel(harness: Harness) -> None:
    """T-02: a cancelled stream is reported once; nothing is delivered afterwards."""
    recorders: list[Recorder] = []

    def open_stream(stream: Stream) -> StreamHandler:
        recorders.append(Recorder(stream))
        return recorders[0]

    async with serving(harness, bidi("/t.S/In", open_stream)) as (client, _):
        stream = await client.bidi_stream("/t.S/In")
        await stream.send(b"one")
        await until(
            lambda: bool(recorders) and bool(recorders[0].events), "one message"
        )
        await stream.cancel()
        await until(lambda: recorders[0].events[-1] == "cancel", "on_cancel")
        assert recorders[0].stream.cancelled()
        recorders[0].stream.send(b"into the void")
        recorders[0].stream.finish()
    # Some libraries report the end of input before the cancellation.
    events = [event for event in recorders[0].events if event != "half-close"]
    assert events == ["message one", "cancel"]
    assert recorders[0].events[-1] == "cancel"


async def check_t03_send_never_blocks(harness: Harness) -> None:
    """T-03: a stream is not writable until its client reads, and loses no messages."""
    size = 16 * 1024
    sent: list[bytes] = []

    class Producer(StreamHandler):
        def __init__(self, stream: Stream) -> None:
            self.stream = stream
            self.blocked = 0

        def on_message(self, message: bytes) -> None:
            self.fill()

        def on_writable(self) -> None:
            self.fill()

        def fill(self) -> None:
            while self.stream.writable():
                if len(sent) == 1000:
                    self.stream.finish()
                    return
                body = len(sent).to_bytes(4, "big") * (size // 4)
                sent.append(body)
                self.stream.send(body)
            self.blocked += 1

    producers: list[Producer] = []

    def open_stream(stream: Stream) -> StreamHandler:
        producers.append(Producer(stream))
        return producers[0]

    async with serving(harness, server_stream("/t.S/Out", open_stream)) as (client, _):
        stream = await client.server_stream("/t.S/Out", b"go")
        await until(
            lambda: bool(producers) and producers[0].blocked > 0, "a full queue"
        )
        assert len(sent) < 1000, "the queue has no limit"
        received = []
        while (message := await receive(stream)) is not None:
            received.append(message)
    assert len(sent) == 1000
    assert received == sent


async def check_t04_nothing_after_the_end(harness: Harness) -> None:
    """T-04: messages after ``finish`` or ``fail`` are ignored; earlier ones arrive."""
    error = ApiError(11, "far out")

    def finish(stream: Stream) -> StreamHandler:
        stream.send(b"before")
        stream.finish()
        stream.send(b"after")
        stream.fail(error)
        return StreamHandler()

    def fail(stream: Stream) -> StreamHandler:
        stream.send(b"before")
        stream.fail(error)
        stream.send(b"after")
        stream.finish()
        return StreamHandler()

    methods = server_stream("/t.S/Finish", finish), server_stream("/t.S/Fail", fail)
    async with serving(harness, *methods) as (client, _):
        stream = await client.server_stream("/t.S/Finish", b"")
        assert await receive(stream) == b"before"
        assert await receive(stream) is None
        stream = await client.server_stream("/t.S/Fail", b"")
        assert await receive(stream) == b"before"
        assert await expect_failure(stream.receive()) == error


async def check_t05_exception_ends_one_call(harness: Harness) -> None:
    """T-05: an exception of a handler only ends its own call, with INTERNAL."""

    def failing_payload(call: Call, message: bytes) -> None:
        raise ValueError("a bug")

    class Bomb(StreamHandler):
        def on_message(self, message: bytes) -> None:
            raise ValueError("another bug")

    def explode_open(stream: Stream) -> StreamHandler:
        raise ValueError("a third bug")

    methods = (
        unary("/t.S/Explode", failing_payload),
        unary("/t.S/Echo", lambda call, message: call.reply(message)),
        bidi("/t.S/Bomb", lambda stream: Bomb()),
        bidi("/t.S/Open", explode_open),
    )
    async with serving(harness, *methods) as (client, _):
        error = await expect_failure(client.unary("/t.S/Explode", b""))
        assert error.code == 13
        assert "a bug" not in error.message
        stream = await client.bidi_stream("/t.S/Bomb")
        await stream.send(b"x")
        assert (await expect_failure(stream.receive())).code == 13
        stream = await client.bidi_stream("/t.S/Open")
        assert (await expect_failure(stream.receive())).code == 13
        assert await client.unary("/t.S/Echo", b"still working") == b"still working"


async def check_t06_callbacks_on_the_loop(harness: Harness) -> None:
    """T-06: handlers and callbacks run on the thread of the serving event loop."""
    threads: set[int] = set()
    recorders: list[Recorder] = []

    def respond(call: Call, message: bytes) -> None:
        threads.add(threading.get_ident())
        call.reply(b"")

    def open_stream(stream: Stream) -> StreamHandler:
        recorders.append(Recorder(stream))
        return recorders[0]

    methods = unary("/t.S/Note", respond), bidi("/t.S/In", open_stream)
    async with serving(harness, *methods) as (client, _):
        await client.unary("/t.S/Note", b"")
        stream = await client.bidi_stream("/t.S/In")
        await stream.send(b"x")
        await until(lambda: bool(recorders) and bool(recorders[0].events), "a message")
        await stream.cancel()
        await until(lambda: recorders[0].events[-1] == "cancel", "on_cancel")
    assert threads | recorders[0].threads == {threading.get_ident()}


async def check_t07_no_status_before_the_deadline(harness: Harness) -> None:
    """T-07: a call without a response gets no status before its deadline.

    Even a millisecond is too early: servers whose timers have a resolution of one
    millisecond fail here.
    """
    loop = asyncio.get_running_loop()
    answer_s = 0.1

    def late(call: Call, message: bytes) -> None:
        loop.call_later(answer_s, call.reply, message)

    async with serving(harness, unary("/t.S/Late", late)) as (client, _):
        await client.connect()

        async def one(timeout_s: float) -> None:
            begin = time.monotonic()
            try:
                await client.unary("/t.S/Late", b"x", timeout_s=timeout_s)
            except ApiError as error:
                if error.code in (Code.CANCELLED, Code.DEADLINE_EXCEEDED):
                    waited_s = time.monotonic() - begin
                    text = f"{error} after {waited_s:.6f} s of {timeout_s:.6f} s"
                    assert waited_s >= timeout_s, text

        timeouts = [answer_s * number / 200 for number in range(1, 150)]
        await asyncio.gather(*(one(timeout_s) for timeout_s in timeouts))


async def check_drain_ends_streams(harness: Harness) -> None:
    """T-10: draining cancels streams, and new calls are rejected."""
    recorders: list[Recorder] = []

    def open_stream(stream: Stream) -> StreamHandler:
        recorders.append(Recorder(stream))
        return recorders[0]

    echo = unary("/t.S/Echo", lambda call, message: call.reply(message))
    async with serving(harness, echo, bidi("/t.S/In", open_stream)) as (client, server):
        stream = await client.bidi_stream("/t.S/In")
        await stream.send(b"x")
        await until(lambda: bool(recorders) and bool(recorders[0].events), "a message")
        await asyncio.wait_for(server.drain(TIMEOUT_S), TIMEOUT_S)
        assert recorders[0].events[-1] == "cancel"
        await expect_failure(client.unary("/t.S/Echo", b""))


async def check_t10_running_calls_end(harness: Harness) -> None:
    """T-10: calls that run when the server starts to drain get their response."""
    running: list[Call] = []
    slow = unary("/t.S/Slow", lambda call, message: running.append(call))
    async with serving(harness, slow) as (client, server):
        response = asyncio.ensure_future(client.unary("/t.S/Slow", b""))
        await until(lambda: bool(running), "the call")
        draining = asyncio.ensure_future(server.drain(TIMEOUT_S))
        for _ in range(TURNS):
            await asyncio.sleep(0)
        running[0].reply(b"done")
        assert await asyncio.wait_for(response, TIMEOUT_S) == b"done"
        await asyncio.wait_for(draining, TIMEOUT_S)


async def check_t12_long_requests_are_rejected(harness: Harness) -> None:
    """T-12: a request over ``request_bytes_max`` fails with RESOURCE_EXHAUSTED."""
    echo = unary("/t.S/Echo", lambda call, message: call.reply(message))
    options = structs.replace(harness.serve_options(), request_bytes_max=10_000)
    async with serving(harness, echo, options=options) as (client, _):
        error = await expect_failure(client.unary("/t.S/Echo", bytes(20_000)))
        assert error.code == Code.RESOURCE_EXHAUSTED
        assert await client.unary("/t.S/Echo", bytes(9_000)) == bytes(9_000)


class FillingHandler(StreamHandler):
    """Sends messages while the stream is writable."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self.was_full = False

    def on_message(self, message: bytes) -> None:
        self.on_writable()

    def on_writable(self) -> None:
        while self._stream.writable():
            self._stream.send(bytes(10_000))
        self.was_full = True


async def check_t13_unread_stream_does_not_block_calls(harness: Harness) -> None:
    """T-13: an unread stream does not block other calls."""
    opened: list[FillingHandler] = []

    def open_stream(stream: Stream) -> StreamHandler:
        opened.append(FillingHandler(stream))
        return opened[-1]

    echo = unary("/t.S/Echo", lambda call, message: call.reply(message))
    async with serving(harness, echo, bidi("/t.S/Fill", open_stream)) as (client, _):
        unread = await client.bidi_stream("/t.S/Fill")
        await unread.send(b"x")
        await until(lambda: bool(opened) and opened[0].was_full, "a full stream")
        response = client.unary("/t.S/Echo", b"x")
        assert await asyncio.wait_for(response, TIMEOUT_S) == b"x"
        await unread.cancel()


CHECKS: tuple[Check, ...] = (
    check_t01_first_response_wins,
    check_t01_response_may_come_later,
    check_t01_empty_reply,
    check_metadata_is_lower_case,
    check_unknown_paths,
    check_t02_messages_in_order,
    check_t02_nothing_after_cancel,
    check_t03_send_never_blocks,
    check_t04_nothing_after_the_end,
    check_t05_exception_ends_one_call,
    check_t06_callbacks_on_the_loop,
    check_t07_no_status_before_the_deadline,
    check_drain_ends_streams,
    check_t10_running_calls_end,
    check_t12_long_requests_are_rejected,
    check_t13_unread_stream_does_not_block_calls,
)
"""All checks of the contract."""
