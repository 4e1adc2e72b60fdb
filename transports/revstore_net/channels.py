"""Base classes for client channels and streams.

A channel sends new calls over a single connection. It connects on demand, and
reconnects on the first call after the connection breaks or the server sends GOAWAY.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING, Generic, TypeVar

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import (
    Channel,
    ChannelOptions,
    ChannelStream,
    ChannelTls,
    NotSent,
)
from revstore_net.addresses import Address
from revstore_net.link import BaseLink, wake

if TYPE_CHECKING:
    from revstore_net.tls import FileContext

CHANNEL_CLOSED = "the channel was closed"


class ChannelLink(BaseLink):
    """A client connection."""

    reason: str
    """The error message for calls that fail because the connection is closed."""
    draining = False
    """True once the server has stopped accepting new calls on this connection."""

    @property
    def usable(self) -> bool:
        """True if the connection accepts new calls."""
        return not self.closing and not self.draining


ChannelLinkT = TypeVar("ChannelLinkT", bound=ChannelLink)


class LinkChannel(Channel, Generic[ChannelLinkT]):
    """Manages a channel's connections. Subclasses implement the calls."""

    def __init__(
        self, address: Address, options: ChannelOptions | None, alpn: Sequence[str] = ()
    ) -> None:
        self._address = address
        self._options = options or ChannelOptions()
        self._tls = self._options.tls or ChannelTls()
        self._context: FileContext | None = None
        if address.tls:
            from revstore_net.tls import client_context

            self._context = client_context(self._tls, alpn)
        self._link: ChannelLinkT | None = None
        self._links: set[ChannelLinkT] = set()
        """All open connections, including old ones that still have calls in flight."""
        self._connecting: asyncio.Task[ChannelLinkT] | None = None
        self._closed = False

    @abstractmethod
    async def _dial(self) -> ChannelLinkT:
        """Open a connection. Raises: OSError, ApiError."""

    async def close(self) -> None:
        """Stop connecting. Subclasses must then close ``_links``."""
        self._closed = True
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])

    async def _get_link(self) -> ChannelLinkT:
        """Return the current connection, opening one if necessary. Raises: NotSent."""
        if self._closed:
            raise NotSent(CHANNEL_CLOSED)
        if self._link is not None and self._link.usable:
            return self._link
        if self._connecting is None:
            self._connecting = asyncio.ensure_future(self._connect())
            self._connecting.add_done_callback(self._on_connected)
        connecting = self._connecting
        await asyncio.wait([connecting])
        if connecting.cancelled() or self._closed:
            raise NotSent(CHANNEL_CLOSED)
        error = connecting.exception()
        if isinstance(error, ApiError):
            raise NotSent(error.message) from error
        link = connecting.result()
        if link.closing:
            raise NotSent(link.reason)
        return link

    async def _connect(self) -> ChannelLinkT:
        try:
            async with asyncio.timeout(self._options.connect_timeout_s):
                return await self._dial()
        except OSError as error:
            reason = str(error) or "timed out"
            raise NotSent(f"cannot connect to {self._address.url}: {reason}") from error

    def _on_connected(self, task: asyncio.Task[ChannelLinkT]) -> None:
        self._connecting = None
        if not task.cancelled() and task.exception() is None:
            self._link = task.result()
            self._links = {link for link in self._links if not link.closed.done()}
            self._links.add(self._link)


class BufferedStream(ChannelStream):
    """A client stream that buffers incoming messages until they are read."""

    def __init__(self, loop: asyncio.AbstractEventLoop, message_cost: int) -> None:
        self._loop = loop
        self._inbox: deque[bytes] = deque()
        self._message_cost = message_cost
        self._consumed = 0
        """Bytes read from the inbox, including ``message_cost`` for each message."""
        self._refill_at = inf
        self._done = False
        self._error: ApiError | None = None
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None

    @abstractmethod
    def _refill(self) -> None:
        """Let the server send more, once ``_consumed`` has reached ``_refill_at``."""

    @abstractmethod
    def _send_cancel(self) -> None:
        """Cancel the call on the server."""

    async def receive(self) -> bytes | None:
        while not self._inbox:
            if self._done:
                self._raise_if_failed()
                return None
            self._reader = self._loop.create_future()
            await self._reader
        message = self._inbox.popleft()
        self._consumed += len(message) + self._message_cost
        if self._consumed >= self._refill_at:
            self._refill()
        return message

    async def cancel(self) -> None:
        if not self._done:
            self._send_cancel()
            self._inbox.clear()
            self.on_end(ApiError(Code.CANCELLED, "context canceled"))

    def on_end(self, error: ApiError | None) -> None:
        """Mark the stream as done. Buffered messages can still be read."""
        self._done = True
        self._error = error
        wake(self._reader)
        wake(self._writer)

    def _raise_if_failed(self) -> None:
        if self._error is not None:
            raise self._error.fresh()
