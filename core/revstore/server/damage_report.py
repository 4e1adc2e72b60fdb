"""Stands in for a damaged member at its client addresses until it is repaired.

Every call fails with UNAVAILABLE, and the probes say what is damaged. ``/livez``
succeeds, because a restart would only delay the repair.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

import msgspec

from revstore.api.http import ANY_HOST, HttpCall, HttpRoutes
from revstore.api.http_health import add_damage_probes
from revstore.api.messages import stream_method
from revstore.config.flags import ServerConfig
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    Call,
    ClientServer,
    Method,
    MethodKind,
    Stream,
    StreamHandler,
)
from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from revstore.server.listeners import Listener

REPAIRING = ApiError(
    Code.UNAVAILABLE, "revstore: this member is repairing its data; use another one"
)


@asynccontextmanager
async def report_damage(
    listeners: Sequence[Listener], config: ServerConfig, damage: Exception, repairs: int
) -> AsyncIterator[None]:
    """Listen for clients inside the block. Raises: ConfigError, like ``listen``."""
    table = {method.path: method for method in _rejecting_methods()}
    servers: list[ClientServer] = []
    try:
        for listener in listeners:
            options = listener.options
            if listener.serves_http_api or not listener.serves_rpc:
                routes = HttpRoutes()
                if listener.serves_http_api:
                    routes = HttpRoutes(config.host_whitelist, config.cors or ANY_HOST)
                    routes.register("/v3/", _reject_http)
                add_damage_probes(routes, damage)
                routes.register("/metrics", partial(_metrics, repairs))
                options = msgspec.structs.replace(options, http=routes)
            methods = table if listener.serves_rpc else {}
            servers.append(await listener.transport.serve_clients(methods, options))
        yield
    finally:
        await asyncio.gather(*(server.drain(0.0) for server in servers))


def _metrics(repairs: int, call: HttpCall) -> None:
    """Serve the two metrics that exist without a member."""
    call.text(
        200,
        "# TYPE revstore_damaged gauge\nrevstore_damaged 1\n"
        f"# TYPE revstore_repairs_total counter\nrevstore_repairs_total {repairs}\n",
    )


def _rejecting_methods() -> Iterator[Method]:
    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                path = f"/{service.full_name}/{method.name}"
                if method.server_streaming:
                    yield stream_method(path, _reject_stream)
                else:
                    yield Method(path, MethodKind.UNARY, unary=_reject_call)


def _reject_call(call: Call, message: bytes) -> None:
    call.fail(REPAIRING)


def _reject_stream(stream: Stream) -> StreamHandler:
    stream.fail(REPAIRING)
    return StreamHandler()


def _reject_http(call: HttpCall) -> None:
    call.json(503, {"code": REPAIRING.code, "message": REPAIRING.message})
