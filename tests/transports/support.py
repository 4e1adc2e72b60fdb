"""Helpers for running servers and clusters on any transport."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Self
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.channel import Channel, ChannelOptions
from revstore.interfaces.transport import (
    Call,
    Method,
    ServeOptions,
    Stream,
    StreamHandler,
)
from revstore_conformance.transport.members import PeerGroup, RecordingPeer
from revstore_conformance.transport.server import (
    TIMEOUT_S,
    bidi,
    make_table,
    unary,
    until,
)
from tests.support.transports import TRANSPORTS

ECHO, PARK, STREAM, SIZED = "/t.S/Echo", "/t.S/Park", "/t.S/Stream", "/t.S/Sized"

all_servers = pytest.mark.parametrize("kind", ["grpc", "grpcio", "tcp"])
grpc_and_tcp = pytest.mark.parametrize("kind", ["grpc", "tcp"])

Logs = list[logging.LogRecord]


def local_url(kind: str, tls: bool = False) -> str:
    """Return a loopback URL with an ephemeral port."""
    return f"{'tcp' if kind == 'tcp' else 'http'}{'s' if tls else ''}://127.0.0.1:0"


class Recorder(StreamHandler):
    """Records a stream's messages and its cancellation."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.events: list[str] = []

    def on_message(self, message: bytes) -> None:
        self.events.append(f"message {len(message)}")

    def on_cancel(self) -> None:
        self.events.append("cancel")


class Service:
    """The standard test methods, plus any extra ones.

    PARK leaves its calls for the test to complete, STREAM records its callbacks, and
    SIZED responds with as many bytes as the request asks for.
    """

    def __init__(self, *methods: Method) -> None:
        self.parked: list[Call] = []
        self.recorders: list[Recorder] = []
        self.sizes: list[int] = []
        self.table = make_table(
            unary(ECHO, lambda call, message: call.reply(message)),
            unary(PARK, lambda call, message: self.parked.append(call)),
            unary(SIZED, self._sized),
            bidi(STREAM, self._open),
            *methods,
        )

    async def wait_parked(self, count: int = 1) -> None:
        await until(lambda: len(self.parked) >= count, f"{count} parked calls")

    def _sized(self, call: Call, message: bytes) -> None:
        self.sizes.append(int(message))
        call.reply(bytes(self.sizes[-1]))

    def _open(self, stream: Stream) -> StreamHandler:
        self.recorders.append(Recorder(stream))
        return self.recorders[-1]


class LocalServer(Service):
    """Serves the test methods on a real socket. ``options`` go to ``ServeOptions``."""

    def __init__(self, kind: str, *methods: Method, **options: Any) -> None:
        super().__init__(*methods)
        options.setdefault("urls", [local_url(kind, bool(options.get("tls")))])
        self.kind = kind
        self._options = ServeOptions(**options)
        self._cleanup = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Self:
        transport = TRANSPORTS[self.kind]()
        self.impl = await transport.serve_clients(self.table, self._options)
        self._cleanup.push_async_callback(self.impl.drain, 0)
        self.url: str = self.impl.addresses()[0]
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._cleanup.aclose()

    def channel(self, kind: str = "", url: str = "", **options: Any) -> Channel:
        """Open a channel, by default with the server's own transport and first URL."""
        open_channel = TRANSPORTS[kind or self.kind]().open_channel
        channel: Channel = open_channel(url or self.url, ChannelOptions(**options))
        self._cleanup.push_async_callback(channel.close)
        return channel


async def listen_error(kind: str, **options: Any) -> str:
    """Assert that a server fails to start, and return the error message."""
    with pytest.raises(ConfigError) as caught:
        async with LocalServer(kind, **options):
            pass
    return str(caught.value)


async def assert_echoes(channel: Channel, message: bytes = b"x") -> None:
    assert await channel.unary(ECHO, message) == message


async def stable_length(items: list[int]) -> int:
    """Wait until the list stops growing and return its length."""
    unchanged_polls, before = 0, -1
    while unchanged_polls < 50:
        unchanged_polls = unchanged_polls + 1 if len(items) == before else 0
        before = len(items)
        await asyncio.sleep(0.001)
    return before


@asynccontextmanager
async def open_socket(
    url: str, **options: Any
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a raw connection. ``options`` go to ``asyncio.open_connection``."""
    port = urlsplit(url).port
    reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def exchange(url: str, *chunks: bytes, eof: bool = False) -> bytes:
    """Send each chunk separately on a new connection, then read until EOF."""
    async with open_socket(url) as (reader, writer):
        for chunk in chunks:
            await asyncio.sleep(0)
            writer.write(chunk)
        if eof:
            writer.write_eof()
        return await asyncio.wait_for(reader.read(), TIMEOUT_S)


def make_cluster(kind: str, tls: bool = False) -> PeerGroup:
    """Return a cluster of the conformance suite's recording members."""
    return PeerGroup(
        Mock(transport=TRANSPORTS[kind], url=partial(local_url, kind, tls))
    )


async def assert_read_fails(member: RecordingPeer, reason: str) -> None:
    """Assert that the member has one incoming stream, and that it has failed."""
    (stream,) = member.streams
    with pytest.raises(TransportError, match=reason):
        [chunk async for chunk in stream.chunks()]


async def connected_pair(
    cluster: PeerGroup, **options: Any
) -> tuple[RecordingPeer, RecordingPeer]:
    """Start and connect two members, discarding any failures during startup."""
    m1, m2 = await cluster.pair(**options)
    await cluster.reach(m1, m2)
    m1.unreachable.clear()
    return m1, m2


def assert_no_library_warnings(logs: Logs) -> None:
    """Fail if grpcio logged a warning or a task died with an unretrieved exception."""
    # grpcio's poller may touch an earlier test's closed loop, and it complains when a
    # test server stops with calls still open.
    harmless = ("PollerCompletionQueue._handle_events", "due to server stop")
    assert not [
        record.getMessage()
        for record in logs
        if record.name.partition(".")[0] in ("grpc", "asyncio")
        and record.levelno >= logging.WARNING
        and not any(text in record.getMessage() for text in harmless)
        and not (record.exc_info and record.exc_info[0] is asyncio.CancelledError)
    ]
