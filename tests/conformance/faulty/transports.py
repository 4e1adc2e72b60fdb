"""Faulty transports: each one adds a realistic defect to a correct transport."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

from msgspec import structs
from revstore_percall import transport as percall
from tests.support.plugins.registration import make_hook

from revstore.errors import ApiError, Code
from revstore.hookspecs import TransportPlugin
from revstore.interfaces.channel import Channel, ChannelOptions, NotSent
from revstore.interfaces.peers import Lane, PeerHandler, PeerOptions
from revstore.interfaces.transport import (
    ServeOptions,
    ServiceTable,
)
from revstore_tcp.transport import TcpTransport


class PerCall(percall.PerCallTransport):
    """The example transport, with parts that subclasses can replace."""

    channel: type[percall.PerCallChannel] = percall.PerCallChannel
    server: type[percall.PerCallServer] = percall.PerCallServer
    call: type[percall.ServerCall] = percall.ServerCall

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        return self.channel(url, options)

    async def serve_clients(self, table: ServiceTable, options: ServeOptions) -> Any:
        server = self.server(table, options)
        server.call_type = self.call
        await server.listen()
        return server


class RetryingChannel(percall.PerCallChannel):
    async def unary(self, *args: Any, **kwargs: Any) -> bytes:
        try:
            return await super().unary(*args, **kwargs)
        except ApiError as exc:
            if exc.code != Code.UNAVAILABLE or isinstance(exc, NotSent):
                raise
            return await super().unary(*args, **kwargs)


class RetriesCalls(PerCall):
    """Retries a call when its connection breaks, so a put can be applied twice."""

    channel = RetryingChannel


class NotSentChannel(percall.PerCallChannel):
    async def unary(self, *args: Any, **kwargs: Any) -> bytes:
        try:
            return await super().unary(*args, **kwargs)
        except ApiError as exc:
            raise NotSent(exc.message) if exc.code == Code.UNAVAILABLE else exc


class ClaimsNotSent(PerCall):
    """Reports every broken connection as NotSent, so callers retry."""

    channel = NotSentChannel


class SerialChannel(percall.PerCallChannel):
    async def unary(self, *args: Any, **kwargs: Any) -> bytes:
        if self._streams:
            await asyncio.Event().wait()
        return await super().unary(*args, **kwargs)


class SharesOneWindow(PerCall):
    """Lets an unread watch block the client's other calls."""

    channel = SerialChannel


class UnboundedCall(percall.ServerCall):
    def writable(self) -> bool:
        return not self.done.is_set()


class UnboundedQueue(PerCall):
    """Always claims to be writable, so a slow watcher exhausts the server's memory."""

    call = UnboundedCall


class LeakingCall(percall.ServerCall):
    def _call_service(self, call: Callable[..., None], *args: Any) -> None:
        try:
            call(*args)
        except Exception as exc:
            self.fail(ApiError(Code.INTERNAL, str(exc)))


class LeaksExceptions(PerCall):
    """Sends internal exception messages to the client."""

    call = LeakingCall


class UncancelledCall(percall.ServerCall):
    def _cancel(self) -> None:
        self.done.set()


class LeaksWatches(PerCall):
    """Never notifies the service when a client disconnects."""

    call = UncancelledCall


class AbruptServer(percall.PerCallServer):
    async def drain(self, grace_s: float) -> None:
        await super().drain(0)


class IgnoresGracePeriod(PerCall):
    """Closes all connections when draining starts, so in-flight calls fail."""

    server = AbruptServer


class IgnoresSizeLimit(PerCall):
    """Accepts requests of any size, so a client can exhaust the server's memory."""

    async def serve_clients(self, table: ServiceTable, options: ServeOptions) -> Any:
        unlimited = structs.replace(options, request_bytes_max=1 << 30)
        return await super().serve_clients(table, unlimited)


class DeliversTwice(TcpTransport):
    """Sends every message twice."""

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Any:
        peers = await super().join(options, handler)
        return Mock(wraps=peers, send=lambda *a: peers.send(*a) and peers.send(*a))


class SharesOneLane(TcpTransport):
    """Uses one queue for all lanes, so a snapshot delays heartbeats."""

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Any:
        peers = await super().join(options, handler)
        return Mock(wraps=peers, send=lambda to, _, m: peers.send(to, Lane.BULK, m))


revstore_register_transport = make_hook(TransportPlugin, globals())
