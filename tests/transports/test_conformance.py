"""Contract tests for the in-process transport and for mixed client/server plugins.

``tests/conformance`` tests each plugin against its own client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence

import pytest

from revstore.errors import ApiError, message_too_large
from revstore.interfaces.channel import Channel, ChannelOptions, ChannelStream
from revstore.interfaces.transport import (
    ClientServer,
    ServeOptions,
    ServiceTable,
    Transport,
    TransportCapabilities,
)
from revstore_conformance.harness import short_name
from revstore_conformance.transport.server import (
    CHECKS,
    Check,
    Harness,
    expect_failure,
    serve,
)
from revstore_grpc.transport import GrpcTransport
from revstore_grpcio.transport import GrpcioTransport
from revstore_member.api.inprocess import (
    NO_METADATA,
    DirectCall,
    DirectStream,
    invoke,
    open_stream,
)


class CrossHarness:
    """Pairs one transport's server with another transport's client."""

    def __init__(self, server: type[Transport], client: type[Transport]) -> None:
        self.transport = server
        self._client = client

    def serve_options(self) -> ServeOptions:
        return ServeOptions(urls=["http://127.0.0.1:0"])

    async def connect(self, server: ClientServer) -> Channel:
        return self._client().open_channel(server.addresses()[0], ChannelOptions())


class InProcessServer(ClientServer):
    """A service table that can be called until it is drained."""

    def __init__(self, table: ServiceTable, request_bytes_max: int) -> None:
        self.table = table
        self._request_bytes_max = request_bytes_max
        self._streams: list[DirectStream] = []

    def addresses(self) -> Sequence[str]:
        return ("inprocess:",)

    def invoke(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        on_done: Callable[[DirectCall], None] | None = None,
    ) -> DirectCall:
        if len(message) > self._request_bytes_max:
            call = DirectCall(metadata, on_done)
            call.fail(message_too_large(len(message), self._request_bytes_max))
            return call
        return invoke(self.table, path, message, metadata, on_done)

    def open_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> DirectStream:
        stream = open_stream(self.table, path, metadata)
        self._streams = [other for other in self._streams if not other.closed]
        self._streams.append(stream)
        return stream

    async def drain(self, grace_s: float) -> None:
        self.table = {}
        for stream in self._streams:
            stream.cancel()
        self._streams.clear()


class InProcessTransport(Transport):
    """An in-process transport. It ignores all options except ``request_bytes_max``."""

    capabilities = TransportCapabilities(clients=True)

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> InProcessServer:
        return InProcessServer(table, options.request_bytes_max)


class DirectClientStream(ChannelStream):
    """The client's end of an in-process stream."""

    def __init__(self, stream: DirectStream) -> None:
        self._stream = stream
        self._event = asyncio.Event()
        stream.on_event = self._event.set

    async def send(self, message: bytes) -> None:
        self._stream.push(message)

    async def half_close(self) -> None:
        self._stream.half_close()

    async def receive(self) -> bytes | None:
        while (message := self._stream.take()) is None:
            if self._stream.closed:
                if self._stream.error is not None:
                    raise self._stream.error.fresh()
                return None
            self._event.clear()
            await self._event.wait()
        return message

    async def cancel(self) -> None:
        self._stream.cancel()


class DirectClient(Channel):
    """Adapts an in-process server to the ``Channel`` interface."""

    def __init__(self, server: InProcessServer) -> None:
        self._server = server

    async def connect(self) -> None:
        pass

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = {},
        timeout_s: float | None = None,
    ) -> bytes:
        done = asyncio.Event()

        call = self._server.invoke(path, message, metadata, lambda _: done.set())
        if call.outcome is None:
            await done.wait()
        return call.result()

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = {}
    ) -> ChannelStream:
        stream = self._server.open_stream(path, metadata)
        stream.push(message)
        return DirectClientStream(stream)

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = {}
    ) -> ChannelStream:
        return DirectClientStream(self._server.open_stream(path, metadata))

    async def close(self) -> None:
        pass


class DirectHarness:
    """Harness for the in-process transport."""

    def transport(self) -> Transport:
        return InProcessTransport()

    def serve_options(self) -> ServeOptions:
        return ServeOptions(urls=())

    async def connect(self, server: ClientServer) -> Channel:
        assert isinstance(server, InProcessServer)
        return DirectClient(server)


HARNESSES: dict[str, Harness] = {
    "grpc-grpcio": CrossHarness(GrpcTransport, GrpcioTransport),
    "grpcio-grpc": CrossHarness(GrpcioTransport, GrpcTransport),
    "inprocess": DirectHarness(),
}


@pytest.mark.parametrize("check", CHECKS, ids=short_name)
@pytest.mark.parametrize("harness", HARNESSES)
async def test_contract(harness: str, check: Check) -> None:
    """Every clause of the contract holds."""
    await check(HARNESSES[harness])


@pytest.mark.parametrize("harness", HARNESSES)
async def test_unknown_paths(harness: str) -> None:
    """Unknown methods and services are rejected with grpc-go's messages."""
    async with serve(HARNESSES[harness]) as (client, _):
        error = await expect_failure(client.unary("/t.S/Other", b""))
        assert error == ApiError(12, "unknown method Other for service t.S")
        error = await expect_failure(client.unary("/t.None/Echo", b""))
        assert error == ApiError(12, "unknown service t.None")


def test_pending_call_has_no_result() -> None:
    """``result`` raises until an in-process call has completed."""
    with pytest.raises(LookupError):
        DirectCall().result()
    call = DirectCall()
    call.fail(ApiError(3, "no"))
    with pytest.raises(ApiError, match="no"):
        call.result()
