"""Keeps the ports open while a member starts, waits for a quorum or is repaired.

Probes and scrapes thus get an answer. During a start, the client addresses speak only
HTTP/1. A gRPC client therefore fails to connect and uses another member, instead of
sending requests that could only fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager

import msgspec

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    MethodKind,
    Stream,
    StreamHandler,
)
from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from revstore_member.api.messages import stream_method
from revstore_member.server.client_sockets import (
    HTTP_TRANSPORT,
    Listener,
    listen,
    options_with_routes,
)
from revstore_member.server.hookspecs import Repairing, Setup, Starting

CLIENT_DELAY_S = 3.0
"""How long a startup may take before the client addresses open for probes. Scripts take
an open port as a sign of readiness, which it remains after an ordinary startup."""


@asynccontextmanager
async def serve_while_starting(
    listeners: Sequence[Listener], phase: Starting, setup: Setup
) -> AsyncIterator[None]:
    """Serve plain HTTP inside the block. Raises: ConfigError, like ``listen``."""
    is_over = asyncio.Event()
    servers: list[ClientServer] = []

    async def listen_for_http(listener: Listener) -> None:
        options = options_with_routes(listener, phase, setup)
        options = msgspec.structs.replace(options, http1_only=listener.serves_rpc)
        transport = listener.transport
        if not transport.capabilities.http_ports:
            transport = setup.plugins.make_transport(HTTP_TRANSPORT, {})
        servers.append(await transport.serve_clients({}, options))

    async def listen_for_clients() -> None:
        try:
            await asyncio.wait_for(is_over.wait(), CLIENT_DELAY_S)
        except TimeoutError:
            for listener in listeners:
                if listener.serves_http_api and listener.transport.capabilities.http:
                    await listen_for_http(listener)

    delayed = asyncio.ensure_future(listen_for_clients())
    try:
        for listener in listeners:
            if not listener.serves_http_api and not listener.serves_rpc:
                await listen_for_http(listener)
        yield
    finally:
        is_over.set()
        # The server reports an unusable client address when it tries it again.
        await asyncio.gather(delayed, return_exceptions=True)
        await asyncio.gather(*(server.drain(0.0) for server in servers))


@asynccontextmanager
async def serve_while_repairing(
    listeners: Sequence[Listener], phase: Repairing, setup: Setup
) -> AsyncIterator[None]:
    """Serve plain HTTP, and fail all calls, inside the block. Raises: ConfigError."""
    error = ApiError(Code.UNAVAILABLE, phase.rejection)
    table = {method.path: method for method in _rejecting_methods(error)}
    servers: list[ClientServer] = []
    try:
        for listener in listeners:
            server = await listen(listener, table, phase, setup)
            servers.append(server)
        yield
    finally:
        await asyncio.gather(*(server.drain(0.0) for server in servers))


def _rejecting_methods(error: ApiError) -> Iterator[Method]:
    def reject(stream: Stream) -> StreamHandler:
        stream.fail(error)
        return StreamHandler()

    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                path = f"/{service.full_name}/{method.name}"
                unary = Method(path, MethodKind.UNARY, lambda call, _: call.fail(error))
                yield stream_method(path, reject) if method.server_streaming else unary
