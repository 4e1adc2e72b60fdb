"""Helpers for gRPC peer tests: raw calls to members, and fake peers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio

from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import (
    DEFAULT_CLUSTER,
    TIMEOUT_S,
    Cluster,
    Member,
    captured_logs,
)
from revstore_grpc.lanes.wire import (
    LANE_PATH,
    STREAM_PATH,
    Frame,
    Hello,
    Metadata,
    encode,
    write_hello,
    write_welcome,
)

LOCAL = "http://127.0.0.1:0"
FAKE = 2
"""Member id used by fake servers."""
STRANGER = 9
"""Member id used by raw callers."""
WELCOME = write_welcome(DEFAULT_CLUSTER, FAKE)


EXPECTED = ("PollerCompletionQueue._handle_events", "due to server stop")
"""Harmless grpcio warnings: its poller touches an earlier test's closed loop, or a test
server stops with calls still open."""


@contextmanager
def quiet_library() -> Iterator[None]:
    """Fail if grpcio logs a warning or a task dies with an unretrieved exception."""
    with captured_logs() as lines:
        yield
    unexpected = [
        line.getMessage()
        for line in lines
        if line.name.partition(".")[0] in ("grpc", "asyncio")
        and line.levelno >= logging.WARNING
        and not any(text in line.getMessage() for text in EXPECTED)
        and not _is_cancelled(line)
    ]
    assert not unexpected


def _is_cancelled(line: logging.LogRecord) -> bool:
    """Return True if grpcio reports a call that its server cancelled while stopping."""
    return line.exc_info is not None and line.exc_info[0] is asyncio.CancelledError


async def assert_undisturbed(cluster: Cluster) -> None:
    """Assert that the first two members still use their original connection."""
    m1, m2 = cluster.members[:2]
    await cluster.reach(m1, m2)
    assert not m1.unreachable
    assert {sender for sender, _, _ in m2.messages} <= {1, STRANGER}


def target_of(member: Member) -> str:
    """Return the member's grpcio target."""
    return urlsplit(member.peers.addresses()[0]).netloc


def make_hello(
    sender: int,
    to: int,
    lane: Lane = Lane.LOG,
    cluster_id: int = DEFAULT_CLUSTER,
    link: int = 1,
) -> Metadata:
    """Build the metadata for a peer call."""
    return write_hello(Hello(cluster_id, sender, to, lane, link))


class Caller:
    """A raw call that can send arbitrary frames to a member."""

    def __init__(self, call: Any) -> None:
        self.call = call

    async def send(self, *frames: Any) -> None:
        """Send frames; ``bytes`` are sent verbatim."""
        for frame in frames:
            data = frame if isinstance(frame, bytes) else encode(frame)
            await asyncio.wait_for(self.call.write(data), TIMEOUT_S)

    async def next(self, read: Callable[[bytes], Frame]) -> Frame:
        """Read the next frame from the member."""
        return read(await asyncio.wait_for(self.call.read(), TIMEOUT_S))

    async def end(self) -> tuple[grpc.StatusCode, str]:
        """Wait for the member to end the call; return the status code and details."""
        async with asyncio.timeout(TIMEOUT_S):
            # The status is only available after all messages have been read.
            with contextlib.suppress(grpc.aio.AioRpcError):
                while await self.call.read() is not grpc.aio.EOF:
                    pass
            return await self.call.code(), await self.call.details() or ""


@asynccontextmanager
async def calling(
    member: Member, hello: Metadata, path: str = LANE_PATH
) -> AsyncIterator[Caller]:
    """Open a raw call to a member."""
    async with grpc.aio.insecure_channel(target_of(member)) as channel:
        call: Any = channel.stream_stream(path)(metadata=hello)
        yield Caller(call)
        call.cancel()


@asynccontextmanager
async def streaming(member: Member, sender: int) -> AsyncIterator[Caller]:
    """Open a raw stream to a member, along with the bulk lane it requires."""
    hello = make_hello(sender, member.member, Lane.BULK)
    async with calling(member, hello) as lane:
        await asyncio.wait_for(lane.call.initial_metadata(), TIMEOUT_S)
        async with calling(member, hello, STREAM_PATH) as caller:
            yield caller


CallHandler = Callable[[Any], Awaitable[None]]


@asynccontextmanager
async def fake_peer(
    handler: CallHandler, welcome: Metadata = WELCOME
) -> AsyncIterator[list[str]]:
    """Run a fake peer that passes every call to ``handler``; yield its URLs."""

    async def handle(_frames: Any, context: Any) -> None:
        await context.send_initial_metadata(welcome)
        await handler(context)

    class CatchAll(grpc.GenericRpcHandler):
        def service(self, handler_call_details: Any) -> Any:
            return grpc.stream_stream_rpc_method_handler(handle)

    server = grpc.aio.server()
    server.add_generic_rpc_handlers((CatchAll(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield [f"http://127.0.0.1:{port}"]
    finally:
        await server.stop(None)


async def hang(context: Any) -> None:
    """Never respond; block until the caller disconnects."""
    while await context.read() is not grpc.aio.EOF:
        pass
    await asyncio.get_running_loop().create_future()
