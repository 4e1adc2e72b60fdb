"""Idle client connections, which stay open until their file descriptors are needed.

An HTTP/1.1 server cannot announce that it will close an idle connection, and clients do
not repeat a POST that crosses the close. Any fixed timeout would therefore fail a client
that happens to renew its lease at that interval. TCP keep-alive detects dead peers.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from weakref import WeakKeyDictionary

from revstore_net.link import BaseLink


class IdleConnections:
    """The connections that have no request in progress, longest idle first."""

    def __init__(self) -> None:
        self._links: OrderedDict[BaseLink, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._links)

    def add(self, link: BaseLink) -> None:
        """Mark a connection as idle. If it already is, it keeps its place."""
        self._links[link] = None

    def discard(self, link: BaseLink) -> None:
        self._links.pop(link, None)

    async def close_longest_idle(self) -> None:
        """Close a connection, of which there must be one, and free its descriptor."""
        link, _ = self._links.popitem(last=False)
        # An orderly TLS shutdown would wait for the client.
        link.abort()
        await asyncio.wait([link.closed])


_by_loop: WeakKeyDictionary[asyncio.AbstractEventLoop, IdleConnections]
_by_loop = WeakKeyDictionary()


def idle_connections() -> IdleConnections:
    """Return the running loop's set. Its listeners share the process's descriptors."""
    return _by_loop.setdefault(asyncio.get_running_loop(), IdleConnections())


class SilentConnection(BaseLink):
    """Holds a connection as idle until its first byte, and then hands it over.

    HTTP clients and proxies open connections before they need them, so the timeouts of
    the real protocol must not start earlier.
    """

    def __init__(
        self, factory: Callable[[], asyncio.Protocol], silent: set[SilentConnection]
    ) -> None:
        """The connection is in ``silent`` for as long as it is held."""
        super().__init__()
        self._factory = factory
        self._silent = silent
        self._idle = idle_connections()

    def on_connect(self) -> None:
        self._silent.add(self)
        self._idle.add(self)

    def on_disconnect(self, reason: str) -> None:
        self._release()

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        self._release()
        protocol = self._factory()
        self.transport.set_protocol(protocol)
        if isinstance(protocol, BaseLink):
            protocol.opened_at = self.opened_at
        protocol.connection_made(self.transport)
        protocol.data_received(data)

    def _release(self) -> None:
        self._silent.discard(self)
        self._idle.discard(self)
