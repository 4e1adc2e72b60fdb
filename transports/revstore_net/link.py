"""Base class for connections, and helpers for opening and closing connections."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast

from revstore.common import logs
from revstore_net.addresses import Address, host_port
from revstore_net.name_and_crl_checks import Certificate

CLOSE_S = 1.0
"""How long a closing connection gets to flush its output and shut down TLS."""
HANDSHAKE_TIMEOUT_S = 10.0
WRITE_HIGH_WATER = 256 * 1024

INTERRUPTS = (KeyboardInterrupt, SystemExit)
"""A signal handler can raise these at any point, leaving the protocol state half
updated, so the connection must be aborted.
"""

_log = logs.get(__name__)


class BaseLink(asyncio.Protocol):
    """One end of a connection."""

    transport: asyncio.Transport
    """Not set until the connection is established."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.closing = False
        """True once reading and writing have stopped."""
        self.closed: asyncio.Future[None] = self.loop.create_future()
        self.peer_name = "unknown"
        self.peer_host = ""
        self._paused = False
        self._timer: asyncio.TimerHandle | None = None

    def on_connect(self) -> None:
        """Called when the connection is established."""

    def on_disconnect(self, reason: str) -> None:
        """Called exactly once, when the socket is closed."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.peer_name = host_port(peer[0], peer[1])
            self.peer_host = peer[0].partition("%")[0]
        else:
            self.peer_name = f"unix:{peer or ''}"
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
        # asyncio cannot abort a TLS connection that has been closed twice, and it will
        # already have closed this one if the accept was cancelled.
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


async def dial(
    address: Address,
    factory: Callable[[], LinkT],
    context: ssl.SSLContext | None,
    server_name: str = "",
) -> LinkT:
    """Open a connection. ``server_name`` overrides the TLS host. Raises: OSError."""
    loop = asyncio.get_running_loop()
    if address.path:
        return (await loop.create_unix_connection(factory, address.path))[1]
    _, link = await loop.create_connection(
        factory,
        address.host,
        address.port,
        ssl=context if address.tls else None,
        server_hostname=(server_name or address.host) if address.tls else None,
        ssl_shutdown_timeout=CLOSE_S if address.tls else None,
    )
    return link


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
