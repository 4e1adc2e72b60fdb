"""The "grpcio" transport, which serves the service table on grpc.aio.

This is the reference implementation, written for clarity rather than speed.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self

import grpc
import grpc.aio

from revstore.errors import STOPPED, ApiError, Code, ConfigError, message_too_large
from revstore.interfaces.channel import Channel, ChannelOptions
from revstore.interfaces.plugin_tools import get_logger, open_file_limit, short_path
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    MethodKind,
    ServeOptions,
    ServiceTable,
    Transport,
)
from revstore.interfaces.transport_tools import (
    INTERNAL_ERROR,
    services_of,
    unimplemented,
)
from revstore_grpcio.calls import Context, GrpcioStream, UnaryCall, abort
from revstore_grpcio.declarations import CAPABILITIES
from revstore_grpcio.tls import ServerTls
from revstore_net import deadlines
from revstore_net.addresses import Address, host_port, numeric_host, parse_listen_url
from revstore_net.link import HANDSHAKE_TIMEOUT_S
from revstore_net.listen import check_unix_socket_unused, client_addresses
from revstore_net.unread_responses import Backlog
from revstore_net.watched_files import Poller

_log = get_logger(__name__)

RECEIVE_LIMIT_FACTOR = 4
"""grpcio's own receive limit, as a multiple of ours.

Up to that limit, we reject oversized messages ourselves, with etcd's error message.
Beyond it, grpcio rejects them with its own error, which keeps memory bounded.
"""

_ARGUMENT_MAX = 2**31 - 1

_HANDLER_FACTORIES: dict[MethodKind, Callable[[Any], Any]] = {
    MethodKind.UNARY: grpc.unary_unary_rpc_method_handler,
    MethodKind.SERVER_STREAM: grpc.unary_stream_rpc_method_handler,
    MethodKind.BIDI_STREAM: grpc.stream_stream_rpc_method_handler,
}


class GrpcioServer(ClientServer, grpc.GenericRpcHandler):
    """A grpc.aio server."""

    def __init__(self, table: ServiceTable, options: ServeOptions) -> None:
        self.backlog = Backlog(time.monotonic)
        self._addresses, tls = client_addresses(options, parse_listen_url)
        self._tls = ServerTls(tls) if tls else None
        self._callers = self._tls.callers if self._tls else None
        self._poller: Poller | None = None
        self._urls: Sequence[str] = ()
        self._streams: set[GrpcioStream] = set()
        self._unsent: set[asyncio.Future[None]] = set()
        """A future for each unary call, which is done when its response is sent."""
        self._draining = False
        self._services = services_of(table)
        self._size_max = options.request_bytes_max
        self._handlers = {
            path: _HANDLER_FACTORIES[method.kind](partial(self._handle, method))
            for path, method in table.items()
        }
        self._server: Any = grpc.aio.server(options=_channel_options(options))
        self._server.add_generic_rpc_handlers((self,))

    async def listen(self) -> Self:
        """Start accepting connections. Raises: ConfigError."""
        try:
            self._urls = tuple(self._bind(address) for address in self._addresses)
        except BaseException:
            await self._server.stop(None)
            raise
        await self._server.start()
        if self._tls is not None:
            self._poller = Poller(self._tls.watched)
        return self

    def addresses(self) -> Sequence[str]:
        return self._urls

    async def drain(self, grace_s: float) -> None:
        if self._poller is not None:
            self._poller.close()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + grace_s
        self._draining = True
        self.backlog.room.drain()
        # Streams could run forever, so only unary calls get the grace period.
        for stream in tuple(self._streams):
            stream.cancel(STOPPED)
        # A stopping grpcio pings the client, and then closes the socket with the last
        # call. That can discard a response, unless it is sent before the ping.
        if self._unsent:
            await asyncio.wait(self._unsent, timeout=grace_s)
        await self._server.stop(max(deadline - loop.time(), 0))

    def service(self, handler_call_details: Any) -> Any:
        """Return grpcio's handler for a call."""
        path = handler_call_details.method
        if path in self._handlers:
            return self._handlers[path]

        async def reject(_requests: Any, context: Context) -> None:
            await self._identify(context)
            await abort(context, unimplemented(self._services, path))

        return grpc.stream_stream_rpc_method_handler(reject)

    def _bind(self, address: Address) -> str:
        target = _bind_target(address)
        try:
            if address.tls:
                assert self._tls is not None
                credentials = self._tls.make_credentials()
                port = self._server.add_secure_port(target, credentials)
            else:
                port = self._server.add_insecure_port(target)
        except RuntimeError as error:
            raise ConfigError(
                f"cannot listen on {address.url!r}: the address is in use or not local"
            ) from error
        return address.bound_url(port)

    async def _handle(self, method: Method, request: Any, context: Context) -> Any:
        serve = self._unary if method.kind is MethodKind.UNARY else self._stream
        method.counts.started += 1
        try:
            name = await self._identify(context) if self._callers else ""
            if self._draining:
                await abort(context, STOPPED)
            if isinstance(request, bytes) and len(request) > self._size_max:
                await abort(context, message_too_large(len(request), self._size_max))
            response = await serve(method, request, context, name)
        except BaseException:
            method.counts.fail(_status_code(context))
            raise
        if context.cancelled():
            method.counts.fail(Code.CANCELLED)
        else:
            method.counts.succeeded += 1
        return response

    async def _identify(self, context: Context) -> str:
        """Return the caller's common name, or fail the call."""
        try:
            return self._callers.check(context) if self._callers else ""
        except ValueError as error:
            text = f"revstore: certificate rejected: {error}"
        await abort(context, ApiError(Code.UNAUTHENTICATED, text))

    async def _unary(
        self, method: Method, request: bytes, context: Context, name: str
    ) -> bytes:
        if context.time_remaining() == 0:
            # Don't start an expired call, because some clients will retry it.
            await abort(context, deadlines.PASSED)
        assert method.unary is not None
        sent = asyncio.get_running_loop().create_future()
        self._unsent.add(sent)
        sent.add_done_callback(self._unsent.discard)
        context.add_done_callback(lambda _: sent.set_result(None))
        call = UnaryCall(context, name, self.backlog)
        try:
            method.unary(call, request)
        except Exception:
            _log.exception("unhandled exception in a call", path=method.path)
            call.fail(INTERNAL_ERROR)
        result = await call.result()
        if isinstance(result, ApiError):
            await abort(context, result)
        return result

    async def _stream(
        self, method: Method, request: Any, context: Context, name: str
    ) -> None:
        stream = GrpcioStream(context, self.backlog, name)
        self._streams.add(stream)
        stream.open(method)
        reader = None
        if method.kind is MethodKind.BIDI_STREAM:
            reader = asyncio.create_task(stream.read_loop(self._size_max))
        elif not stream.done:
            stream.notify("on_message", request)
        try:
            await stream.write_loop()
        finally:
            self._streams.discard(stream)
            if reader is not None:
                reader.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await reader


class GrpcioTransport(Transport):
    """See ``revstore.interfaces.transport`` for the contract."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> GrpcioServer:
        return await GrpcioServer(table, options).listen()

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        from revstore_grpcio.client import open_channel

        return open_channel(url, options)


def _bind_target(address: Address) -> str:
    if address.path:
        check_unix_socket_unused(address)  # grpcio would silently replace it.
        return f"unix:{short_path(address.path)}"
    # Given a host name, grpcio succeeds if it can bind any of its addresses, which
    # would hide "already in use" errors.
    return host_port(numeric_host(address), address.port)


def _status_code(context: Context) -> int:
    """Return a finished call's status, or CANCELLED if the client aborted it."""
    code = context.code()
    return int(code.value[0]) if isinstance(code, grpc.StatusCode) else Code.CANCELLED


def _channel_options(options: ServeOptions) -> list[tuple[str, int]]:
    receive_max = min(options.request_bytes_max * RECEIVE_LIMIT_FACTOR, _ARGUMENT_MAX)
    # grpcio applies this limit to each address separately.
    addresses = max(len(options.urls), 1)
    connections_max = max(open_file_limit.available() // addresses, 1)
    arguments = [
        ("grpc.max_receive_message_length", receive_max),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_allowed_incoming_connections", connections_max),
        # Otherwise two members could listen on the same port and share its clients.
        ("grpc.so_reuseport", 0),
        ("grpc.keepalive_time_ms", int(options.keepalive_interval_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(options.keepalive_timeout_s * 1000)),
        # grpcio waits this long for the response to a ping; the default is a minute.
        ("grpc.http2.ping_timeout_ms", int(options.keepalive_timeout_s * 1000)),
        ("grpc.server_handshake_timeout_ms", int(HANDSHAKE_TIMEOUT_S * 1000)),
        (
            "grpc.http2.min_ping_interval_without_data_ms",
            int(options.keepalive_min_time_s * 1000),
        ),
    ]
    if options.concurrent_streams_max:
        arguments.append(
            ("grpc.max_concurrent_streams", options.concurrent_streams_max)
        )
    return arguments
