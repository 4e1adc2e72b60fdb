"""Checks of the channel contract, by clause (H-01 to H-07).

Each check serves some methods through the transport under test, and calls them through
a proxy that can break connections, as a network would.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import Channel, ChannelOptions, NotSent
from revstore.interfaces.transport import (
    Call,
    ServeOptions,
    Stream,
    StreamHandler,
    Transport,
)
from revstore_conformance.transport.clients import (
    TIMEOUT_S,
    bidi,
    expect_failure,
    make_table,
    receive,
    server_stream,
    unary,
    until,
)

MakeTransport = Callable[[], Transport]
Check = Callable[[MakeTransport, str], Coroutine[Any, Any, None]]

OPTIONS = ChannelOptions(connect_timeout_s=5.0)
MESSAGES = 500


class Proxy:
    """Forwards bytes to a server until it breaks the connections."""

    def __init__(self, port: int) -> None:
        self._target = port
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self.port = 0

    async def open(self) -> None:
        """Start listening; after ``stop``, use the same port again."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        """Abort all connections."""
        for writer in tuple(self._writers):
            writer.transport.abort()

    async def stop(self) -> None:
        """Abort all connections and accept no new ones."""
        if self._server is not None:
            self._server.close()
        self.cut()
        if self._server is not None:
            await self._server.wait_closed()
            self._server = None
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            upstream = await asyncio.open_connection("127.0.0.1", self._target)
        except OSError:
            writer.transport.abort()
            return
        self._writers |= {writer, upstream[1]}
        try:
            await asyncio.gather(
                self._pass(reader, upstream[1]), self._pass(upstream[0], writer)
            )
        finally:
            self._writers -= {writer, upstream[1]}
            writer.transport.abort()
            upstream[1].transport.abort()

    @staticmethod
    async def _pass(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(1 << 16):
                target.write(data)
                await target.drain()
        except (OSError, RuntimeError):
            pass
        target.transport.abort()


class Service:
    """The service under test, which records all messages and pending calls."""

    def __init__(self) -> None:
        self.seen: list[bytes] = []
        self.waiting: list[Call] = []
        self.handlers: list[EchoHandler] = []

    def echo(self, call: Call, message: bytes) -> None:
        self.seen.append(message)
        call.reply(message)

    def hold(self, call: Call, message: bytes) -> None:
        """Never respond."""
        self.seen.append(message)
        self.waiting.append(call)

    def reject(self, call: Call, message: bytes) -> None:
        """Return the error of a member without a leader."""
        call.fail(ApiError(Code.UNAVAILABLE, message.decode()))

    def metadata(self, call: Call, message: bytes) -> None:
        """Return a value of the metadata."""
        call.reply(call.metadata().get(message.decode(), "none").encode())

    def open(self, stream: Stream) -> StreamHandler:
        """Return each message; respond to an empty one with many."""
        handler = EchoHandler(stream)
        self.handlers.append(handler)
        return handler


class EchoHandler(StreamHandler):
    """Returns each message; responds to an empty one with a sequence of numbers."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.ended = False
        """True if the client has disconnected or half-closed the stream. grpcio's
        server reports a cancelled idle stream as half-closed.
        """
        self.got: list[bytes] = []
        self._next = 0

    def on_message(self, message: bytes) -> None:
        self.got.append(message)
        if message:
            self.stream.send(message)
        else:
            self._next = 1
            self._count()

    def on_writable(self) -> None:
        self._count()

    def on_half_close(self) -> None:
        self.ended = True
        self.stream.finish()

    def on_cancel(self) -> None:
        self.ended = True

    def _count(self) -> None:
        while 0 < self._next <= MESSAGES and self.stream.writable():
            self.stream.send(b"%d" % self._next)
            self._next += 1


@asynccontextmanager
async def calling(
    make: MakeTransport, scheme: str
) -> AsyncIterator[tuple[Channel, Service, Proxy]]:
    """Open a channel to a server, through a proxy."""
    service = Service()
    table = make_table(
        unary("/t.T/Echo", service.echo),
        unary("/t.T/Hold", service.hold),
        unary("/t.T/Reject", service.reject),
        unary("/t.T/Metadata", service.metadata),
        bidi("/t.T/Stream", service.open),
        server_stream("/t.T/Responses", service.open),
    )
    transport = make()
    options = ServeOptions(urls=[f"{scheme}://127.0.0.1:0"])
    server = await transport.serve_clients(table, options)
    proxy = Proxy(int(server.addresses()[0].rpartition(":")[2]))
    await proxy.open()
    try:
        channel = transport.open_channel(f"{scheme}://127.0.0.1:{proxy.port}", OPTIONS)
        async with channel:
            yield channel, service, proxy
    finally:
        await proxy.stop()
        await server.drain(0)


async def echo_when_connected(channel: Channel, message: bytes) -> bytes:
    """Call ``echo`` until the channel has reconnected; return the response."""
    deadline = asyncio.get_running_loop().time() + TIMEOUT_S
    while True:
        try:
            return await channel.unary("/t.T/Echo", message)
        except ApiError as error:
            late = asyncio.get_running_loop().time() > deadline
            if late or error.code != Code.UNAVAILABLE:
                raise
            await asyncio.sleep(0.01)


async def check_h01_nothing_listens(make: MakeTransport, scheme: str) -> None:
    """H-01: if no server is listening, all calls fail with NotSent."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    channel = make().open_channel(f"{scheme}://127.0.0.1:{port}", OPTIONS)
    async with channel:
        for work in (
            channel.connect(),
            channel.unary("/t.T/Echo", b"x"),
            channel.server_stream("/t.T/Responses", b"x"),
            channel.bidi_stream("/t.T/Stream"),
        ):
            error = await expect_failure(work)
            assert isinstance(error, NotSent), error
            assert error.code == Code.UNAVAILABLE


async def check_h01_broken_call_is_not_unsent(make: MakeTransport, scheme: str) -> None:
    """H-01, H-02: a call that reached the server is neither unsent nor retried."""
    async with calling(make, scheme) as (channel, service, proxy):
        call = asyncio.ensure_future(channel.unary("/t.T/Hold", b"once"))
        await until(lambda: bool(service.waiting), "the server has the call")
        proxy.cut()
        error = await expect_failure(call)
        assert error.code == Code.UNAVAILABLE
        assert not isinstance(error, NotSent)
        await echo_when_connected(channel, b"after")
        assert service.seen.count(b"once") == 1


async def check_h01_server_error_is_not_unsent(
    make: MakeTransport, scheme: str
) -> None:
    """H-01: the server's own UNAVAILABLE is returned unchanged, with its message."""
    async with calling(make, scheme) as (channel, _, _):
        error = await expect_failure(channel.unary("/t.T/Reject", b"no leader"))
        assert (error.code, error.message) == (Code.UNAVAILABLE, "no leader")
        assert not isinstance(error, NotSent)


async def check_h02_calls_are_sent_once(make: MakeTransport, scheme: str) -> None:
    """H-02: when connections break, no call arrives twice or after NotSent."""
    async with calling(make, scheme) as (channel, service, proxy):
        unsent: list[bytes] = []

        async def one(number: int) -> None:
            message = b"%d" % number
            try:
                await channel.unary("/t.T/Echo", message)
            except NotSent:
                unsent.append(message)
            except ApiError as error:
                if error.code != Code.UNAVAILABLE:
                    raise

        for first in range(0, 100, 10):
            calls = asyncio.gather(*(one(n) for n in range(first, first + 10)))
            for _ in range(first // 10):
                await asyncio.sleep(0)
            proxy.cut()
            await asyncio.wait_for(calls, TIMEOUT_S)
        await echo_when_connected(channel, b"end")
        assert len(service.seen) == len(set(service.seen))
        assert not set(unsent) & set(service.seen)


async def check_h03_reconnects(make: MakeTransport, scheme: str) -> None:
    """H-03: the same channel works again after the server was unavailable."""
    async with calling(make, scheme) as (channel, _, proxy):
        assert await echo_when_connected(channel, b"before") == b"before"
        await proxy.stop()
        error = await expect_failure(channel.unary("/t.T/Echo", b"away"))
        assert error.code == Code.UNAVAILABLE
        await proxy.open()
        assert await echo_when_connected(channel, b"back") == b"back"


async def check_h04_messages_in_order(make: MakeTransport, scheme: str) -> None:
    """H-04: many messages of any size arrive in order, followed by the end."""
    async with calling(make, scheme) as (channel, _, _):
        stream = await channel.bidi_stream("/t.T/Stream")
        messages = [b"x" * (number * 37 % 4000 + 1) for number in range(MESSAGES)]

        async def write() -> None:
            for message in messages:
                await stream.send(message)
            await stream.half_close()

        writing = asyncio.ensure_future(write())
        assert [await receive(stream) for _ in messages] == messages
        assert await receive(stream) is None
        await writing


async def check_h04_responses_in_order(make: MakeTransport, scheme: str) -> None:
    """H-04: a stream of responses to one message can be read slowly."""
    async with calling(make, scheme) as (channel, service, _):
        stream = await channel.server_stream("/t.T/Responses", b"")
        for number in range(1, MESSAGES + 1):
            assert await receive(stream) == b"%d" % number
        await stream.cancel()
        await until(lambda: service.handlers[0].ended, "the server is notified")


async def check_h04_broken_stream_fails(make: MakeTransport, scheme: str) -> None:
    """H-04: a stream fails with its connection, and does not continue on another."""
    async with calling(make, scheme) as (channel, service, proxy):
        stream = await channel.bidi_stream("/t.T/Stream")
        await stream.send(b"one")
        assert await receive(stream) == b"one"
        proxy.cut()
        error = await expect_failure(stream.receive())
        assert error.code == Code.UNAVAILABLE
        await echo_when_connected(channel, b"again")
        assert (await expect_failure(stream.receive())).code == Code.UNAVAILABLE
        await until(lambda: service.handlers[0].ended, "the server is notified")
        assert service.handlers[0].got == [b"one"]


async def check_h05_server_is_notified_of_cancellation(
    make: MakeTransport, scheme: str
) -> None:
    """H-05: the server is notified when a call or a stream is cancelled."""
    async with calling(make, scheme) as (channel, service, _):
        call = asyncio.ensure_future(channel.unary("/t.T/Hold", b"x"))
        await until(lambda: bool(service.waiting), "the server has the call")
        call.cancel()
        await asyncio.wait([call])
        assert call.cancelled()
        await until(service.waiting[0].cancelled, "the server is notified")
        stream = await channel.bidi_stream("/t.T/Stream")
        await stream.send(b"x")
        assert await receive(stream) == b"x"
        await stream.cancel()
        await stream.cancel()
        await until(lambda: service.handlers[0].ended, "the server is notified again")
        assert await echo_when_connected(channel, b"still working") == b"still working"


async def check_h05_deadlines(make: MakeTransport, scheme: str) -> None:
    """H-05: a call without a response ends at its deadline, on both sides."""
    async with calling(make, scheme) as (channel, service, _):
        await channel.connect()
        error = await expect_failure(channel.unary("/t.T/Hold", b"x", timeout_s=0.3))
        assert error.code == Code.DEADLINE_EXCEEDED
        await until(service.waiting[0].cancelled, "the server ends the call, too")


async def check_h06_closing(make: MakeTransport, scheme: str) -> None:
    """H-06: closing ends all calls; it can be repeated; new calls are rejected."""
    async with calling(make, scheme) as (channel, service, _):
        call = asyncio.ensure_future(channel.unary("/t.T/Hold", b"x"))
        stream = await channel.bidi_stream("/t.T/Stream")
        await stream.send(b"x")
        assert await receive(stream) == b"x"
        await until(lambda: bool(service.waiting), "the server has the call")
        reading = asyncio.ensure_future(stream.receive())
        await asyncio.sleep(0)
        await channel.close()
        await channel.close()
        for work in (call, reading):
            await asyncio.wait([work], timeout=TIMEOUT_S)
            assert work.done()
            assert work.cancelled() or isinstance(work.exception(), ApiError)
        assert isinstance(
            await expect_failure(channel.unary("/t.T/Echo", b"x")), NotSent
        )
        assert isinstance(await expect_failure(channel.connect()), NotSent)


async def check_metadata_is_carried(make: MakeTransport, scheme: str) -> None:
    """H-07: names and values of metadata reach the service."""
    async with calling(make, scheme) as (channel, _, _):
        for value in ("true", "abc.1"):
            metadata = {"hasleader": value, "token": "t"}
            response = await channel.unary("/t.T/Metadata", b"hasleader", metadata)
            assert response == value.encode()


CHECKS: tuple[Check, ...] = (
    check_h01_nothing_listens,
    check_h01_broken_call_is_not_unsent,
    check_h01_server_error_is_not_unsent,
    check_h02_calls_are_sent_once,
    check_h03_reconnects,
    check_h04_messages_in_order,
    check_h04_responses_in_order,
    check_h04_broken_stream_fails,
    check_h05_server_is_notified_of_cancellation,
    check_h05_deadlines,
    check_h06_closing,
    check_metadata_is_carried,
)
"""All checks, in the order of the clauses."""
