"""The connections that a ``FramedTransport`` provides; plugins import them from ``base``.

Every method is called on the event loop, and may raise the library's own exceptions.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from ssl import SSLContext, SSLObject
from typing import Any

SEND_BYTES_MAX = 64 * 1024
"""The most that ``ByteConnection.send`` is given at once."""


class ByteConnection(ABC):
    """One end of a connection that delivers bytes in order, without loss.

    It need not keep the boundaries between sends. One task sends while another
    receives; both are cancelled before ``close``.
    """

    @abstractmethod
    async def send(self, data: bytes) -> None:
        """Send 1 to ``SEND_BYTES_MAX`` bytes. Raises: anything, if it is broken.

        Wait while the library's buffer is full, or memory has no bound.
        """

    @abstractmethod
    async def receive(self) -> bytes:
        """Wait for more bytes. At the end, return b"" or raise anything."""

    @abstractmethod
    async def close(self) -> None:
        """Release the connection at once; unsent data may be lost. Raises: anything.

        It is called once, in the task that connected or served, and is cancelled after
        a second.
        """

    @abstractmethod
    def remote_address(self) -> tuple[str, int] | None:
        """Return the other end's IP address and port. Raises: anything.

        If the library does not tell, return None. A member's certificate must then be
        valid for one of its URLs.
        """

    def ssl_object(self) -> SSLObject | None:
        """Return what the library made from ``Endpoint.ssl_context``. Raises: anything.

        Only needed with ``takes_ssl_context``, where TLS URLs fail without it.
        """
        return None


Serve = Callable[[ByteConnection], Coroutine[Any, Any, None]]
"""Serves an accepted connection, closes it, and then returns. Raises: nothing."""


class Endpoint:
    """The place to listen on or to connect to."""

    def __init__(
        self, host: str, port: int, authority: str, ssl_context: SSLContext | None
    ) -> None:
        self.host = host
        """An IPv4 or IPv6 address, without brackets. Names are resolved already."""
        self.port = port
        """For a listener, 0 asks for any free port."""
        self.authority = authority
        """``HOST:PORT`` as in the URL, for a library that takes URLs."""
        self._ssl_context = ssl_context
        self._ignores_tls = ssl_context is not None

    @property
    def ssl_context(self) -> SSLContext | None:
        """The context for the library, if the URL uses TLS and ``takes_ssl_context``.

        It reloads its files and knows the server's name. Settings on it have no effect.
        """
        self._ignores_tls = False
        return self._ssl_context
