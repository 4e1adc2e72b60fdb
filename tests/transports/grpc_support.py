"""Helpers for testing the "grpc" transport and its plain HTTP support."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from tests.transports.server_support import ECHO

from revstore.api.http import HttpRoutes
from revstore.interfaces.transport import Method, ServeOptions
from revstore_conformance.transport.clients import TIMEOUT_S, make_table
from revstore_grpc.transport import GrpcServer, GrpcTransport

LOCAL = "http://127.0.0.1:0"


@asynccontextmanager
async def serving_grpc(
    *methods: Method, routes: Mapping[str, Any] = {}, **options: Any
) -> AsyncIterator[GrpcServer]:
    """Serve the given methods and plain HTTP routes."""
    transport = GrpcTransport()
    http = HttpRoutes()
    for path, function in routes.items():
        http.register(path, function)
    table = make_table(*(methods or (ECHO,)))
    merged: dict[str, Any] = {"urls": [LOCAL], "http": http, **options}
    server = await transport.serve_clients(table, ServeOptions(**merged))
    try:
        yield server
    finally:
        await server.drain(0)


def server_port(server: GrpcServer) -> int:
    """Return the port of the server's first address."""
    return int(server.addresses()[0].rpartition(":")[2])


async def exchange(
    server: GrpcServer, request: bytes, context: ssl.SSLContext | None = None
) -> bytes:
    """Send a request on a new connection and read until EOF."""
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", server_port(server), ssl=context
    )
    writer.write(request)
    await writer.drain()
    response = await asyncio.wait_for(reader.read(), TIMEOUT_S)
    writer.close()
    await writer.wait_closed()
    return response


def get(path: str, *more: str, method: str = "GET", version: str = "1.1") -> bytes:
    """Build a request with ``connection: close``."""
    lines = [f"{method} {path} HTTP/{version}", "host: test", *more]
    return "\r\n".join([*lines, "connection: close", "", ""]).encode()
