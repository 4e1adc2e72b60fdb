"""The "grpcio" transport: the service table on grpc.aio, with messages as bytes.

This is the reference implementation, written for clarity instead of speed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import grpc
import grpc.aio

from revstore.common import descriptors
from revstore.errors import STOPPED, ApiError, Code, message_too_large
from revstore.interfaces.channel import Channel, ChannelOptions
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    MethodKind,
    ServeOptions,
    ServiceTable,
    StreamFunction,
    Transport,
    UnaryFunction,
)
from revstore.interfaces.transport_tools import (
    INTERNAL_ERROR,
    services_of,
    unimplemented,
)
from revstore_grpcio.addresses import parse_listen_url
from revstore_grpcio.calls import (
    Context,
    GrpcStream,
    UnaryCall,
    abort,
)
from revstore_grpcio.certificates import certificate_of_caller
from revstore_grpcio.limits import LIBRARY_RECEIVE_FACTOR
from revstore_grpcio.listen import bind
from revstore_grpcio.plugin import CAPABILITIES
from revstore_grpcio.tls import server_credentials
from revstore_net import deadlines
from revstore_net.backlog import SMALL_ANSWER_BYTES, TOO_SLOW, Backlog
from revstore_net.certificates import Certificate
from revstore_net.listen import client_addresses
from revstore_net.tls import client_objection

_log = logging.getLogger(__name__)

Handler = Callable[[Any, Context], Awaitable[Any]]
UnaryHandler = Callable[[bytes, Context], Awaitable[bytes]]


class TableHandler(grpc.GenericRpcHandler):
    """Serves one table; handlers are created once per method, not per call."""

    def __init__(
        self,
        table: ServiceTable,
        request_bytes_max: int,
        objection: Callable[[Certificate], str] | None = None,
    ) -> None:
        self.streams: set[GrpcStream] = set()
        self._backlog = Backlog(time.monotonic)
        self._services = services_of(table)
        self._request_bytes_max = request_bytes_max
        self._objection = objection
        self._handlers: dict[str, Any] = {
            path: self._handler(method) for path, method in table.items()
        }

    def service(self, handler_call_details: Any) -> Any:
        """Return the handler of a call; unknown paths get one that returns an error."""
        path = handler_call_details.method
        handler = self._handlers.get(path)
        return handler if handler is not None else self._reject(path)

    def _handler(self, method: Method) -> Any:
        if method.kind is MethodKind.UNARY:
            assert method.unary is not None
            return grpc.unary_unary_rpc_method_handler(
                self._with_metrics(method, self._unary(method.path, method.unary))
            )
        assert method.stream is not None
        if method.kind is MethodKind.SERVER_STREAM:
            return grpc.unary_stream_rpc_method_handler(
                self._with_metrics(
                    method, self._server_stream(method.path, method.stream)
                )
            )
        return grpc.stream_stream_rpc_method_handler(
            self._with_metrics(method, self._bidi_stream(method.path, method.stream))
        )

    def _with_metrics(self, method: Method, handle: Handler) -> Handler:
        """Wrap a handler to count its calls."""
        counts, checked = method.counts, self._with_certificate_check(handle)

        async def counted(request: Any, context: Context) -> Any:
            counts.started += 1
            try:
                response = await checked(request, context)
            except BaseException:
                counts.fail(_status_code(context))
                raise
            if context.cancelled():
                counts.fail(Code.CANCELLED)
            else:
                counts.succeeded += 1
            return response

        return counted

    def _with_certificate_check(self, handle: Handler) -> Handler:
        """Wrap a handler to check the client's certificate.

        grpcio cannot reject a certificate that it has verified, so this happens per
        call.
        """
        objection = self._objection
        if objection is None:
            return handle

        async def judge(request: Any, context: Context) -> Any:
            reason = objection(certificate_of_caller(context) or {})
            if reason:
                text = f"revstore: certificate rejected: {reason}"
                await abort(context, ApiError(Code.UNAUTHENTICATED, text))
            return await handle(request, context)

        return judge

    def _unary(self, path: str, function: UnaryFunction) -> UnaryHandler:
        size_max, backlog = self._request_bytes_max, self._backlog

        async def handle(request: bytes, context: Context) -> bytes:
            if len(request) > size_max:
                await abort(context, message_too_large(len(request), size_max))
            if context.time_remaining() == 0:
                # Some clients retry a call after its deadline. Do not start it.
                await abort(context, deadlines.PASSED)
            call = UnaryCall(context)
            try:
                function(call, request)
            except Exception:
                _log.exception("unhandled exception in the handler of %s", path)
                call.fail(INTERNAL_ERROR)
            outcome = call.outcome
            if outcome is None:
                outcome = await call.wait()
            if isinstance(outcome, bytes):
                size = len(outcome)
                if size <= SMALL_ANSWER_BYTES:
                    return outcome
                if backlog.has_room(size):
                    backlog.add(size)
                    context.add_done_callback(lambda _: backlog.add(-size))
                    return outcome
                outcome = TOO_SLOW
            await abort(context, outcome)
            raise AssertionError("abort does not return")

        return handle

    def _server_stream(
        self, path: str, function: StreamFunction
    ) -> Callable[[bytes, Context], Awaitable[None]]:
        size_max = self._request_bytes_max

        async def handle(request: bytes, context: Context) -> None:
            if len(request) > size_max:
                await abort(context, message_too_large(len(request), size_max))
            stream = self._open(path, function, context)
            try:
                if not stream.over:
                    stream.guard("on_message", request)
                await stream.write_out()
            finally:
                self.streams.discard(stream)

        return handle

    def _bidi_stream(
        self, path: str, function: StreamFunction
    ) -> Callable[[Any, Context], Awaitable[None]]:
        size_max = self._request_bytes_max

        async def handle(_requests: Any, context: Context) -> None:
            stream = self._open(path, function, context)
            reader = asyncio.create_task(stream.read_in(size_max))
            try:
                await stream.write_out()
            finally:
                self.streams.discard(stream)
                reader.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await reader

        return handle

    def _open(
        self, path: str, function: StreamFunction, context: Context
    ) -> GrpcStream:
        stream = GrpcStream(context, self._backlog)
        self.streams.add(stream)
        try:
            stream.handler = function(stream)
        except Exception:
            _log.exception("unhandled exception while opening a stream of %s", path)
            stream.fail(INTERNAL_ERROR)
        return stream

    def _reject(self, path: str) -> Any:
        error = unimplemented(self._services, path)

        async def handle(_requests: Any, context: Context) -> None:
            await abort(context, error)

        return grpc.stream_stream_rpc_method_handler(handle)


class GrpcioServer(ClientServer):
    """A running grpc.aio server."""

    def __init__(
        self, server: Any, handler: TableHandler, addresses: Sequence[str]
    ) -> None:
        self._server = server
        self._handler = handler
        self._addresses = tuple(addresses)

    def addresses(self) -> Sequence[str]:
        return self._addresses

    async def drain(self, grace_s: float) -> None:
        stopping = asyncio.create_task(self._server.stop(grace_s))
        # Streams last as long as their clients want, so only unary calls get the grace
        # period. Streams end at once, after the listener has begun to reject new ones.
        await asyncio.sleep(0)
        for stream in tuple(self._handler.streams):
            stream.cancel(STOPPED)
        await stopping


class GrpcioTransport(Transport):
    """See ``revstore.interfaces.transport`` for the contract."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> GrpcioServer:
        addresses, tls = client_addresses(options, parse_listen_url)
        credentials = None if tls is None else server_credentials(tls)
        objection = None if tls is None else client_objection(tls)
        handler = TableHandler(table, options.request_bytes_max, objection)
        server = grpc.aio.server(options=_channel_options(options))
        server.add_generic_rpc_handlers((handler,))
        try:
            urls = [bind(server, address, credentials) for address in addresses]
        except BaseException:
            await server.stop(None)
            raise
        await server.start()
        return GrpcioServer(server, handler, urls)

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        from revstore_grpcio.client import open_channel

        return open_channel(url, options)


def _status_code(context: Context) -> int:
    """Return the status of a finished call; CANCELLED if the client ended it."""
    code = context.code()
    return int(code.value[0]) if isinstance(code, grpc.StatusCode) else Code.CANCELLED


def _channel_options(options: ServeOptions) -> list[tuple[str, int]]:
    receive_max = options.request_bytes_max * LIBRARY_RECEIVE_FACTOR
    arguments = [
        ("grpc.max_receive_message_length", receive_max),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_allowed_incoming_connections", descriptors.available()),
        # Otherwise two members could listen on the same port and share its clients.
        ("grpc.so_reuseport", 0),
        ("grpc.keepalive_time_ms", int(options.keepalive_interval_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(options.keepalive_timeout_s * 1000)),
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
