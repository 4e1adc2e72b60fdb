"""A base class that turns reliable connections into a transport.

Subclass ``FramedTransport`` and ``ByteConnection``, and write how to listen, connect,
send, receive and close. The base class runs the protocol of the "tcp" transport over
those connections, for clients and for peers, with or without TLS.
``docs/plugins/transports.md`` is the tutorial.

Every method is called on the event loop, and may raise the library's own exceptions.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from revstore.errors import PluginError
from revstore.interfaces.channel import Channel, ChannelOptions
from revstore.interfaces.peers import (
    PeerHandler,
    PeerOptions,
    Peers,
    PeerTls,
    PeerTransport,
)
from revstore.interfaces.transport import ClientServer, ServeOptions, ServiceTable
from revstore_tcp.byte_connection import SEND_BYTES_MAX, ByteConnection, Endpoint, Serve

if TYPE_CHECKING:
    from revstore_net.addresses import Address
    from revstore_net.link import Connector
    from revstore_net.listen import Audience, BaseListener

__all__ = ["SEND_BYTES_MAX", "ByteConnection", "Endpoint", "FramedTransport", "Serve"]


class FramedTransport(PeerTransport):
    """The client, server and peer contracts on top of ``listen`` and ``connect``.

    Set ``capabilities``. Its ``channel_schemes`` and ``tls_schemes`` are accepted in
    URLs, as are http and https.
    """

    takes_ssl_context = False
    """True if the library does the TLS handshake, with ``Endpoint.ssl_context``.
    Otherwise the base class does it, and passes encrypted bytes to the connection."""

    # The methods that a subclass writes.

    def listen(
        self, endpoint: Endpoint, serve: Serve
    ) -> AbstractAsyncContextManager[int]:
        """Listen for the duration of a ``with`` block, and yield the actual port.

        Await ``serve`` for each connection, in a task of its own. The block ends after
        all of them have been closed.

        Raises: anything, which becomes a ConfigError.
        """
        raise PluginError(f"{type(self).__name__} must define listen")

    async def connect(self, endpoint: Endpoint) -> ByteConnection:
        """Open a new connection; at the timeout, this is cancelled. Raises: anything."""
        raise PluginError(f"{type(self).__name__} must define connect")

    # The contract. Each role's code is imported lazily.

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> ClientServer:
        from revstore_tcp.server import TcpServer

        server = TcpServer(table, options, self._make_listener("client"))
        return await server.listen(options, self._parse_address)

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        from revstore_tcp.client import TcpChannel

        return TcpChannel(url, options, self._parse_address, self._make_connector())

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        from revstore_tcp.peer_server import TcpPeers

        listener, connector = self._make_listener("peer"), self._make_connector()
        peers = TcpPeers(options, handler, self._parse_address, listener, connector)
        return await peers.listen()

    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        from revstore_tcp.peer_client import ask

        address = self._parse_address(url)
        return await ask(address, question, tls, timeout_s, self._make_connector())

    # Private: "tcp" overrides these to run the protocol directly on its sockets.

    def _parse_address(self, url: str) -> Address:
        from revstore_tcp.library.urls import parse_plugin_url

        return parse_plugin_url(url, self.capabilities)

    def _make_listener(self, audience: Audience) -> BaseListener:
        from revstore_tcp.library.listener import LibraryListener

        return LibraryListener(
            audience, self.listen, self.takes_ssl_context, type(self).__name__
        )

    def _make_connector(self) -> Connector:
        from revstore_tcp.library.connector import LibraryConnector

        return LibraryConnector(self.connect, self.takes_ssl_context)
