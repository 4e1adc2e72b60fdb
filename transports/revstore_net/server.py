"""Base classes for servers and their streaming calls."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Generic, Self
from weakref import WeakSet

from revstore.errors import ApiError
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import (
    ClientConnection,
    ClientServer,
    Method,
    OnRoom,
    ServeOptions,
    ServiceTable,
    Stream,
    StreamHandler,
)
from revstore.interfaces.transport_tools import INTERNAL_ERROR, services_of
from revstore_net.addresses import ParseUrl
from revstore_net.idle_connections import SilentConnection
from revstore_net.inflight_requests import RequestTotal
from revstore_net.link import BaseLink, LinkT, close_all
from revstore_net.listen import BaseListener, Listener, client_addresses
from revstore_net.name_and_crl_checks import common_name
from revstore_net.peers.caller_names import AddressCheckedConnection
from revstore_net.response_room import Claim
from revstore_net.unread_responses import Backlog

_log = get_logger(__name__)

CLIENT_NAME_KEY = ":client-common-name"
"""Metadata key for a verified client certificate's common name.

Clients cannot spoof it, because keys that start with a colon are reserved.
"""

NULL_HANDLER = StreamHandler()


class LinkServer(ClientServer, Generic[LinkT]):
    """A listener, its connections, and the memory limits they share."""

    def __init__(
        self, table: ServiceTable, listener: BaseListener | None = None
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.services = services_of(table)
        self.links: set[LinkT] = set()
        self.backlog = Backlog(self.loop.time)
        self.partial_requests = Backlog(
            self.loop.time, reason="it stalled mid-request", is_input=True
        )
        self.requests = RequestTotal()
        self.draining = False
        self._listener = listener or Listener()
        self._held: WeakSet[AddressCheckedConnection] = WeakSet()
        self._silent: set[SilentConnection] = set()

    @abstractmethod
    def make_link(self) -> LinkT:
        """Create the protocol for an incoming connection."""

    @abstractmethod
    async def _drain_links(self, grace_s: float) -> None:
        """Cancel streams, which could run forever, and wait for unary calls."""

    async def listen(
        self, options: ServeOptions, parse: ParseUrl, alpn: Sequence[str] = ()
    ) -> Self:
        """Start accepting connections. Raises: ConfigError."""
        addresses, tls = client_addresses(options, parse)
        context = None
        if tls is not None:
            from revstore_net.tls import server_context

            context = server_context(tls, alpn)
        factory: Callable[[], asyncio.Protocol] = self.make_link
        if options.http is not None and "http/1.1" in alpn:
            factory = partial(SilentConnection, factory, self._silent)
        if tls and tls.checks_address:
            factory = partial(self._hold, factory)
        await self._listener.start(addresses, factory, context)
        return self

    def _hold(self, factory: Callable[[], asyncio.Protocol]) -> asyncio.Protocol:
        self._held.add(connection := AddressCheckedConnection(factory))
        return connection

    def addresses(self) -> Sequence[str]:
        return tuple(self._listener.urls)

    def client_connections(self) -> Sequence[ClientConnection]:
        links: list[BaseLink] = [*self.links, *self._silent]
        return [LinkConnection(link) for link in links if not link.closing]

    async def drain(self, grace_s: float) -> None:
        self.draining = True
        self.backlog.room.drain()
        self._listener.close()
        await self._listener.wait_closed()
        if checks := [held.check for held in self._held if held.check is not None]:
            for check in checks:
                check.cancel()
            await asyncio.wait(checks)
        silent = tuple(self._silent)
        for connection in silent:
            connection.close()  # Before it can start a call that we would not drain.
        await self._drain_links(grace_s)
        await close_all(*self.links, *silent)
        await self._listener.release()


class LinkConnection(ClientConnection):
    """A link, as the member sees it."""

    def __init__(self, link: BaseLink) -> None:
        self._link = link

    def peer(self) -> str:
        return self._link.peer_name

    def age_s(self) -> float:
        return self._link.loop.time() - self._link.opened_at

    def metadata(self) -> Mapping[str, str]:
        link = self._link
        if name := common_name(link.certificate()):
            return {**link.last_metadata, CLIENT_NAME_KEY: name}
        return link.last_metadata

    def pause(self, seconds: float) -> None:
        self._link.throttle(seconds)

    def abort(self) -> None:
        self._link.abort()


class ServerStream(Stream):
    """A streaming call. An exception in its handler fails only this call (T-05)."""

    def __init__(self, backlog: Backlog) -> None:
        self._backlog = backlog
        self.handler = NULL_HANDLER
        self.done = False
        """Once this is set, the only callback that can still run is ``on_cancel``."""
        self._cancelled = False
        self._claim: Claim | None = None

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def finish(self) -> None:
        self._end(None)

    def fail(self, error: ApiError) -> None:
        self._end(error)

    def cancelled(self) -> bool:
        return self._cancelled

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        if self.done:
            return False
        self._claim = self._claim or self._make_claim()
        return self._claim.request(size, on_room)

    def open(self, method: Method) -> None:
        """Call the service method to create the handler."""
        assert method.stream is not None
        try:
            handler = method.stream(self)
        except Exception:
            _log.exception(
                "unhandled exception while opening a stream", path=method.path
            )
            self._end(INTERNAL_ERROR)
        else:
            if not self.done:
                self.handler = handler

    def notify(self, callback: str, *args: bytes) -> None:
        """Invoke a handler callback."""
        try:
            getattr(self.handler, callback)(*args)
        except Exception:
            self.handler_failed(callback)

    def handler_failed(self, callback: str) -> None:
        """Log the current exception, and fail the call."""
        _log.exception("unhandled exception in a stream handler", callback=callback)
        self._end(INTERNAL_ERROR)

    def _end_claim(self, size: int = 0) -> None:
        """End the claim, before a message of this size is queued or the call ends."""
        claim, self._claim = self._claim, None
        if claim is not None:
            # A stream's message is queued even if it has outgrown its room.
            self._backlog.maybe_accept(size, claim)

    @abstractmethod
    def _make_claim(self) -> Claim:
        """Return a new claim on the server's room."""

    @abstractmethod
    def _end(self, error: ApiError | None) -> None:
        """Send the final status and set ``done``, unless it is already set."""
