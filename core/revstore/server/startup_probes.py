"""Answers probes and scrapes while a member starts, waits for a quorum or is repaired.

``/livez`` succeeds, because a restart would only delay the member. During a start, the
client addresses speak only HTTP/1. A gRPC client therefore fails to connect and uses
another member, instead of sending requests that could only fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import cache

import msgspec

from revstore.api.http import HttpCall, HttpFunction, HttpRoutes
from revstore.api.http_health import add_damage_probes, add_startup_probes
from revstore.api.messages import stream_method
from revstore.api.service import Services
from revstore.config.flags import ServerConfig
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    MethodKind,
    Stream,
    StreamHandler,
    Traffic,
)
from revstore.plugin.manager import PluginManager
from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from revstore.replica.replica import Replica
from revstore.server.asyncio_shell import AsyncNode
from revstore.server.client_sockets import HTTP_TRANSPORT, Listener, empty_routes

CLIENT_DELAY_S = 3.0
"""How long a startup may take before the client addresses open for probes. Scripts take
an open port as a sign of readiness, which it remains after an ordinary startup."""
STARTING = "revstore: this member is starting; see its /readyz"
REPAIRING = "revstore: this member is repairing its data; use another one"


class StartupProbes:
    """The state of a starting member, as far as its probes need it."""

    def __init__(self) -> None:
        self._replica: Replica | None = None
        self._metrics: HttpFunction = _first_metrics

    def on_opened(self, node: AsyncNode) -> None:
        """Report on a member that has opened its data."""
        self._replica = node.replica
        no_methods = Services(node.replica, ())
        self._metrics = metrics_page(node, no_methods, Traffic(), extensive=False)

    def add_to(self, routes: HttpRoutes) -> None:
        add_startup_probes(routes, lambda: self._replica)
        routes.register("/metrics", lambda call: self._metrics(call))


@asynccontextmanager
async def serve_startup_probes(
    listeners: Sequence[Listener], config: ServerConfig, plugins: PluginManager
) -> AsyncIterator[StartupProbes]:
    """Serve the probes inside the block. Raises: ConfigError, like ``listen``."""
    probes, is_over = StartupProbes(), asyncio.Event()
    servers: list[ClientServer] = []

    async def listen(listener: Listener) -> None:
        routes = _rejecting_routes(listener, config, STARTING)
        probes.add_to(routes)
        options = msgspec.structs.replace(
            listener.options, http=routes, http1_only=listener.serves_rpc
        )
        transport = plugins.make_transport(HTTP_TRANSPORT, {})
        servers.append(await transport.serve_clients({}, options))

    async def listen_for_clients() -> None:
        try:
            await asyncio.wait_for(is_over.wait(), CLIENT_DELAY_S)
        except TimeoutError:
            for listener in listeners:
                if listener.serves_http_api and listener.transport.capabilities.http:
                    await listen(listener)

    delayed = asyncio.ensure_future(listen_for_clients())
    try:
        for listener in listeners:
            if not listener.serves_http_api and not listener.serves_rpc:
                await listen(listener)
        yield probes
    finally:
        is_over.set()
        # The server reports an unusable client address when it tries it again.
        await asyncio.gather(delayed, return_exceptions=True)
        await asyncio.gather(*(server.drain(0.0) for server in servers))


@asynccontextmanager
async def report_damage(
    listeners: Sequence[Listener], config: ServerConfig, damage: Exception, repairs: int
) -> AsyncIterator[None]:
    """Fail all calls, and report damage, inside the block. Raises: ConfigError."""
    table = {method.path: method for method in _rejecting_methods()}
    metrics = (
        "# TYPE revstore_damaged gauge\nrevstore_damaged 1\n"
        f"# TYPE revstore_repairs_total counter\nrevstore_repairs_total {repairs}\n"
    )
    servers: list[ClientServer] = []
    try:
        for listener in listeners:
            options = listener.options
            if listener.serves_http_api or not listener.serves_rpc:
                routes = _rejecting_routes(listener, config, REPAIRING)
                add_damage_probes(routes, damage)
                routes.register("/metrics", lambda call: call.text(200, metrics))
                options = msgspec.structs.replace(options, http=routes)
            methods = table if listener.serves_rpc else {}
            servers.append(await listener.transport.serve_clients(methods, options))
        yield
    finally:
        await asyncio.gather(*(server.drain(0.0) for server in servers))


def metrics_page(
    node: AsyncNode, table: Services, traffic: Traffic, *, extensive: bool
) -> HttpFunction:
    """Return the handler for ``/metrics``, or one that says what to install."""

    @cache
    def page() -> HttpFunction:
        try:
            from revstore.server.metrics import MetricsPage
        except ModuleNotFoundError:
            text = "Metrics require the prometheus-client package; install it.\n"
            return lambda call: call.text(501, text)
        return MetricsPage(node, table, traffic, extensive=extensive)

    # The import is slow, so it waits for the first scrape, unless calls must be timed.
    return page() if extensive else lambda call: page()(call)


def _first_metrics(call: HttpCall) -> None:
    call.text(200, "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n")


def _rejecting_routes(
    listener: Listener, config: ServerConfig, text: str
) -> HttpRoutes:
    routes = empty_routes(listener, config)
    if listener.serves_http_api:
        body = {"code": Code.UNAVAILABLE, "message": text}
        routes.register("/v3/", lambda call: call.json(503, body))
    return routes


def _rejecting_methods() -> Iterator[Method]:
    error = ApiError(Code.UNAVAILABLE, REPAIRING)

    def reject(stream: Stream) -> StreamHandler:
        stream.fail(error)
        return StreamHandler()

    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                path = f"/{service.full_name}/{method.name}"
                unary = Method(path, MethodKind.UNARY, lambda call, _: call.fail(error))
                yield stream_method(path, reject) if method.server_streaming else unary
