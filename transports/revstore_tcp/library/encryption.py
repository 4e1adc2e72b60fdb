"""TLS for a plugin's connections, done by its library or inside the connection.

Either way the handshake runs on a ``FileContext``, with all its checks. The protocol
starts only on a connection that is proven to have had such a handshake.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn, Self
from weakref import WeakSet

from revstore.errors import PluginError
from revstore_net.link import CLOSE_S
from revstore_net.tls import FileContext, VerifyingSSLObject
from revstore_tcp.byte_connection import SEND_BYTES_MAX, ByteConnection
from revstore_tcp.library.adapter import receive_bytes


class EndpointContext(ssl.SSLContext):
    """The context of one ``Endpoint``, which recognizes the connections that it made."""

    files: FileContext
    server_name: str | None
    """None for a listener."""
    on_failure: Callable[[ssl.SSLError], None] | None = None
    _made: WeakSet[ssl.SSLObject]

    @classmethod
    def make(cls, files: FileContext, server_name: str | None = None) -> Self:
        """Create a client's context if there is a ``server_name``, else a server's."""
        context = cls(files.protocol)
        context.files = files
        context.server_name = server_name
        context._made = WeakSet()
        return context

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        *args: Any,
        **kwargs: Any,
    ) -> VerifyingSSLObject:
        """Create a connection for our side and name, whichever the library passes."""
        name = self.server_name
        made = self.files.wrap_bio(incoming, outgoing, name is None, name)
        made.on_failure = self.on_failure
        self._made.add(made)
        return made

    def wrap_socket(self, *args: Any, **kwargs: Any) -> NoReturn:
        """Refuse, because the certificate checks need an ``SSLObject``."""
        raise PluginError(
            "the library calls wrap_socket, whose connections revstore cannot check; "
            "remove takes_ssl_context from the transport"
        )

    def verified_object(self, connection: ByteConnection) -> VerifyingSSLObject:
        """Return the state of the library's handshake. Raises: PluginError."""
        made = connection.ssl_object()
        if isinstance(made, VerifyingSSLObject) and made in self._made:
            if made.is_verified:
                return made
            raise PluginError("the transport used a connection before its handshake")
        raise PluginError(
            "the connection may be plaintext: the transport must pass "
            "endpoint.ssl_context to its library, and return the library's SSLObject "
            f"from {type(connection).__name__}.ssl_object()"
        )

    async def secure(
        self, connection: ByteConnection, is_encrypted: bool
    ) -> tuple[ByteConnection, VerifyingSSLObject]:
        """Check the library's handshake if ``is_encrypted``, or else do one.

        Raises: PluginError, and the errors of the handshake and of the connection.
        """
        if is_encrypted:
            return connection, self.verified_object(connection)
        await self.files.refresh()
        encrypted = EncryptedConnection(connection, self)
        await encrypted.handshake()
        return encrypted, encrypted.ssl_object()


class EncryptedConnection(ByteConnection):
    """TLS inside another connection."""

    def __init__(self, inner: ByteConnection, context: EndpointContext) -> None:
        self._inner = inner
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing)

    async def handshake(self) -> None:
        """Raises: SSLError, and the errors of the connection."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                if not await self._fill():
                    raise ConnectionResetError("closed during the TLS handshake")
            except ssl.SSLError:
                with suppress(Exception):  # The alert tells the other side why.
                    async with asyncio.timeout(CLOSE_S):
                        await self._flush()
                raise
            else:
                await self._flush()
                return

    async def send(self, data: bytes) -> None:
        self._tls.write(data)
        await self._flush()

    async def receive(self) -> bytes:
        # Output from a read, such as a key update, leaves with the next ``send``.
        while True:
            try:
                return self._tls.read(SEND_BYTES_MAX)
            except ssl.SSLWantReadError:
                # The end needs no TLS shutdown, since the protocol detects truncation.
                if not await self._fill():
                    return b""

    async def close(self) -> None:
        await self._inner.close()

    def remote_address(self) -> tuple[str, int] | None:
        return self._inner.remote_address()

    def ssl_object(self) -> VerifyingSSLObject:
        return self._tls

    async def _flush(self) -> None:
        while data := self._outgoing.read(SEND_BYTES_MAX):
            await self._inner.send(data)

    async def _fill(self) -> bool:
        """Wait for more input, and return False at its end."""
        return self._incoming.write(await receive_bytes(self._inner)) > 0
