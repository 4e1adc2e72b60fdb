"""The connection of a client's channel.

At most one connection accepts new calls. It is opened when a call needs it, and
replaced by the first call after it broke or the server asked to leave.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from typing import Generic, Protocol, TypeVar

from revstore.errors import ApiError
from revstore.interfaces.channel import Channel, NotSent


class ClientLink(Protocol):
    """A connection as its channel sees it."""

    @property
    def usable(self) -> bool:
        """True if new calls can be made."""
        ...

    @property
    def closing(self) -> bool:
        """True if the connection is closed or being closed."""
        ...

    @property
    def closed(self) -> asyncio.Future[None]:
        """Done when the connection is closed."""
        ...

    @property
    def reason(self) -> str:
        """Why the connection was closed."""
        ...


LinkT = TypeVar("LinkT", bound=ClientLink)


class LinkChannel(Channel, Generic[LinkT]):
    """A channel that manages its connection; transports add the calls."""

    def __init__(self) -> None:
        self._link: LinkT | None = None
        """The newest connection; calls try it before they request another one."""
        self._links: set[LinkT] = set()
        """All open connections; old ones may still have running calls."""
        self._connecting: asyncio.Task[LinkT] | None = None
        self._closed = False

    @abstractmethod
    async def _connect(self) -> LinkT:
        """Open a connection. Raises: NotSent."""

    async def _connected(self) -> LinkT:
        """Return the connection, opening one if necessary. Raises: NotSent."""
        link = self._link
        if self._closed:
            raise NotSent("the channel was closed")
        if link is not None and link.usable:
            return link
        if self._connecting is None:
            self._connecting = asyncio.ensure_future(self._connect())
            self._connecting.add_done_callback(self._on_connected)
        connecting = self._connecting
        await asyncio.wait([connecting])
        if connecting.cancelled() or self._closed:
            raise NotSent("the channel was closed")
        error = connecting.exception()
        if isinstance(error, ApiError):
            raise NotSent(error.message) from error
        link = connecting.result()
        if link.closing:
            raise NotSent(link.reason)
        return link

    async def _stop_connecting(self) -> None:
        """Prevent new connections: the channel is being closed."""
        self._closed = True
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])

    def _on_connected(self, task: asyncio.Task[LinkT]) -> None:
        self._connecting = None
        if not task.cancelled() and task.exception() is None:
            self._link = task.result()
            self._links = {other for other in self._links if not other.closed.done()}
            self._links.add(self._link)
