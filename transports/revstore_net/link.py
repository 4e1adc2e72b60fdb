"""Base class for connections, and helpers for opening and closing connections."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from itertools import count
from ssl import SSLError
from typing import TYPE_CHECKING, Any, TypeVar, cast

from revstore.interfaces.plugin_tools import (
    get_logger,
    lookup,
    normalize_ip,
    socket_name,
)
from revstore_net.addresses import Address, host_port
from revstore_net.name_and_crl_checks import Certificate

if TYPE_CHECKING:
    from revstore_net.tls import FileContext

CLOSE_S = 1.0
"""How long a closing connection gets to flush its output and shut down TLS."""
HANDSHAKE_TIMEOUT_S = 10.0
WRITE_HIGH_WATER = 256 * 1024
FAILED_ADDRESSES_MAX = 1024

INTERRUPTS = (KeyboardInterrupt, SystemExit)
"""A signal handler can raise these at any point, leaving the protocol state half
updated, so the connection must be aborted.
"""

_log = get_logger(__name__)

_unix_numbers = count(1)
"""The clients of a Unix socket rarely have an address, so they are numbered."""

_failed_at: dict[tuple[str, int], float] = {}
"""When each address and port last failed to connect."""


class BaseLink(asyncio.Protocol):
    """One end of a connection.

    Never close a transport that is already closing, as it is after the other side's
    TLS shutdown: asyncio's TLS transport then fails every call, even ``abort``.
    """

    transport: asyncio.Transport
    """Not set until the connection is established."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.closing = False
        """True once reading and writing have stopped."""
        self.closed: asyncio.Future[None] = self.loop.create_future()
        self.peer_name = "unknown"
        self.peer_host = ""
        self.opened_at = self.loop.time()
        self.last_metadata: Mapping[str, str] = {}
        """On a server, that of the latest call with a token; health checks have none."""
        self.is_throttled = False
        """True while a server must not read; see ``on_throttle_changed``."""
        self._paused = False
        self._timer: asyncio.TimerHandle | None = None

    def on_connect(self) -> None:
        """Called when the connection is established."""

    def on_disconnect(self, reason: str) -> None:
        """Called exactly once, when the socket is closed."""

    def on_throttle_changed(self) -> None:
        """Called when ``is_throttled`` has changed, to pause or resume reading."""

    def throttle(self, seconds: float) -> None:
        """Stop reading for a while, unless that has begun already."""
        if not self.is_throttled and not self.closing:
            self._set_throttled(True)
            self.loop.call_later(seconds, self._set_throttled, False)

    def _set_throttled(self, is_throttled: bool) -> None:
        self.is_throttled = is_throttled
        if not self.closing:
            self.on_throttle_changed()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.peer_host = source_host(peer)
            self.peer_name = host_port(self.peer_host, peer[1])
        elif peer is not None:  # A socket that was reset at once has no peer any more.
            self.peer_name = f"unix:{peer or next(_unix_numbers)}"
        self.on_connect()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closing = True
        self._cancel_timer()
        wake(self.closed)
        self.on_disconnect("the other side closed it" if exc is None else str(exc))

    def certificate(self) -> Certificate:
        """Return the remote side's verified certificate, or {} if there is none."""
        return self.transport.get_extra_info("peercert") or {}

    def close(self) -> None:
        """Flush the queued output and close the connection."""
        if self.closing:
            return
        self.closing = True
        if self.transport.is_closing():
            self.transport.abort()
            return
        if data := self._final_output():
            self.transport.write(data)
        self.transport.close()

    def abort(self) -> None:
        """Close immediately, discarding the queued output."""
        self.closing = True
        if not self.closed.done():
            self.transport.abort()

    def _final_output(self) -> bytes:
        return b""

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


LinkT = TypeVar("LinkT", bound=BaseLink)


class Connector:
    """Opens connections on the event loop's sockets, unless a subclass has others."""

    async def connect(
        self,
        address: Address,
        host: str,
        factory: Callable[[], LinkT],
        context: FileContext | None,
        server_name: str,
    ) -> LinkT:
        """Connect to ``host``, one of the address's IP addresses. Raises: OSError."""
        loop = asyncio.get_running_loop()
        tls: dict[str, Any] = {}
        if context is not None:
            tls["ssl"] = context
            tls["server_hostname"] = server_name
            tls["ssl_shutdown_timeout"] = CLOSE_S
        if address.path:
            with socket_name(address.path) as path:
                return (await loop.create_unix_connection(factory, path, **tls))[1]
        return (await loop.create_connection(factory, host, address.port, **tls))[1]

    async def release(self) -> None:
        """Wait for the tasks behind the connections, which must be closing."""


SOCKETS = Connector()


async def dial(
    address: Address,
    factory: Callable[[], LinkT],
    context: FileContext | None,
    server_name: str = "",
    connector: Connector = SOCKETS,
) -> LinkT:
    """Open a connection. ``server_name`` overrides the TLS host. Raises: OSError."""
    loop = asyncio.get_running_loop()
    if address.tls:
        assert context is not None
        await context.refresh()
        server_name = server_name or address.server_name
    else:
        context = None
    if address.path:
        return await connector.connect(address, "", factory, context, server_name)
    # The loop would look the name up in a small thread pool, which dead names can fill.
    targets = [(host, address.port) for host in await resolve(address.host)]
    # An address that drops packets uses up the caller's timeout, so try it last.
    targets.sort(key=lambda target: _failed_at.get(target, -1.0))
    errors: list[OSError] = []
    for target in targets:
        host, _ = target
        if len(_failed_at) >= FAILED_ADDRESSES_MAX:
            _failed_at.clear()
        _failed_at[target] = loop.time()
        try:
            link = await connector.connect(address, host, factory, context, server_name)
        except OSError as error:
            errors.append(error)
        else:
            _failed_at.pop(target, None)
            return link
    # A failed handshake says more than a refusal at the host's other address.
    raise next((error for error in errors if isinstance(error, SSLError)), errors[0])


async def resolve(host: str) -> tuple[str, ...]:
    """Return a host's IP addresses. Raises: OSError."""
    answer = lookup(host)
    return answer.result() if answer.done() else await asyncio.wrap_future(answer)


def source_host(peer: tuple[Any, ...]) -> str:
    """Return the IP address in a socket address."""
    return normalize_ip(peer[0].partition("%")[0])


async def close_all(*links: BaseLink) -> None:
    """Close the connections and wait for them, aborting any that take too long."""
    for link in links:
        link.close()
    await wait_all([link.closed for link in links], CLOSE_S)
    for link in links:
        link.abort()
    await wait_all([link.closed for link in links], 2 * CLOSE_S)


async def wait_all(futures: Iterable[asyncio.Future[None]], timeout_s: float) -> None:
    """Wait until all the futures are done or the timeout expires."""
    if pending := [future for future in futures if not future.done()]:
        await asyncio.wait(pending, timeout=timeout_s)


def wake(future: asyncio.Future[None] | None) -> None:
    """Resolve the future if it is still pending."""
    if future is not None and not future.done():
        future.set_result(None)


def fail_future(future: asyncio.Future[Any], error: Exception) -> None:
    """Fail a pending future, suppressing asyncio's warning if it is never awaited."""
    if not future.done():
        future.set_exception(error)
        future.exception()


def log_violation(peer: str, reason: str) -> None:
    """Log a protocol violation that terminates a connection or call (P-13)."""
    _log.warn("connection ended", peer=peer, reason=reason)
