"""Helpers for gRPC peer tests: raw calls to members, and fake peers."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio
import msgspec

from revstore.errors import Code
from revstore.interfaces.peers import Lane
from revstore_conformance.transport.members import (
    DEFAULT_CLUSTER,
    TIMEOUT_S,
    PeerGroup,
    RecordingPeer,
)
from revstore_grpc.peer_wire import (
    LANE_PATH,
    STREAM_PATH,
    Hello,
    Metadata,
    encode,
    write_hello,
    write_welcome,
)

FAKE = 2
"""Member id used by fake servers."""
RAW_CALLER = 9
"""Member id used by raw callers."""
WELCOME = write_welcome(DEFAULT_CLUSTER, FAKE)


async def assert_unaffected(cluster: PeerGroup) -> None:
    """Assert that the first two members still use their original connection."""
    m1, m2 = cluster.members[:2]
    await cluster.reach(m1, m2)
    assert not m1.unreachable
    assert {sender for sender, _, _ in m2.messages} <= {1, RAW_CALLER}


def make_hello(**changes: Any) -> Metadata:
    """Build the metadata for a call from RAW_CALLER to member 2."""
    hello = Hello(DEFAULT_CLUSTER, RAW_CALLER, 2, Lane.LOG, 1)
    return write_hello(msgspec.structs.replace(hello, **changes))


VALID_HELLO = make_hello()


class RawCall:
    """A raw call that can send arbitrary frames to a member."""

    def __init__(self, call: Any) -> None:
        self.call = call

    async def send(self, *frames: Any) -> None:
        """Send frames; ``bytes`` are sent verbatim."""
        for frame in frames:
            data = frame if isinstance(frame, bytes) else encode(frame)
            await asyncio.wait_for(self.call.write(data), TIMEOUT_S)

    async def next(self, read: Callable[[bytes], Any]) -> Any:
        """Read the next frame from the member."""
        return read(await asyncio.wait_for(self.call.read(), TIMEOUT_S))

    async def expect_status(self, code: Code, reason: str = "") -> None:
        """Wait for the call to fail with this code and reason."""
        async with asyncio.timeout(TIMEOUT_S):
            # The status is only available after all messages have been read.
            with contextlib.suppress(grpc.aio.AioRpcError):
                while await self.call.read() is not grpc.aio.EOF:
                    pass
            assert reason in await self.call.details()
            assert (await self.call.code()).value[0] == code


@asynccontextmanager
async def raw_call(
    member: RecordingPeer, hello: Metadata = VALID_HELLO, path: str = LANE_PATH
) -> AsyncIterator[RawCall]:
    """Open a raw call to a member."""
    target = urlsplit(member.peers.addresses()[0]).netloc
    async with grpc.aio.insecure_channel(target) as channel:
        call: Any = channel.stream_stream(path)(metadata=hello)
        yield RawCall(call)
        call.cancel()


@asynccontextmanager
async def raw_stream(member: RecordingPeer) -> AsyncIterator[RawCall]:
    """Open a raw stream to a member, along with the bulk lane it requires."""
    hello = make_hello(lane=Lane.BULK)
    async with raw_call(member, hello) as lane:
        await asyncio.wait_for(lane.call.initial_metadata(), TIMEOUT_S)
        async with raw_call(member, hello, STREAM_PATH) as caller:
            yield caller


CallHandler = Callable[[Any], Awaitable[None]]


@asynccontextmanager
async def fake_peer(
    member: RecordingPeer, handler: CallHandler, welcome: Metadata = WELCOME
) -> AsyncIterator[None]:
    """Give ``member`` a fake peer that passes every call to ``handler``."""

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
        member.peers.set_peer(FAKE, [f"http://127.0.0.1:{port}"])
        yield
    finally:
        await member.peers.close()
        await server.stop(None)


async def hang(context: Any) -> None:
    """Never respond; block until the caller disconnects."""
    while await context.read() is not grpc.aio.EOF:
        pass
    await asyncio.get_running_loop().create_future()
