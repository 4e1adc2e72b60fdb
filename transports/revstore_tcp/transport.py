"""Entry points for the "tcp" transport. Each role's code is imported lazily."""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.interfaces.channel import BlockingLink, Channel, ChannelOptions
from revstore.interfaces.peers import (
    PeerHandler,
    PeerOptions,
    Peers,
    PeerTls,
    PeerTransport,
)
from revstore.interfaces.transport import ServeOptions, ServiceTable
from revstore_tcp.link import parse_tcp_url
from revstore_tcp.plugin import CAPABILITIES

if TYPE_CHECKING:
    from revstore_tcp.server import TcpServer


class TcpTransport(PeerTransport):
    """Serves clients and connects members over plain sockets."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> TcpServer:
        from revstore_tcp.server import TcpServer

        return await TcpServer(table, options).listen(options, parse_tcp_url)

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        from revstore_tcp.client import TcpChannel

        return TcpChannel(url, options)

    def dial_blocking(self, url: str, timeout_s: float | None) -> BlockingLink:
        from revstore_tcp.blocking import TcpBlockingLink

        return TcpBlockingLink(parse_tcp_url(url).path, timeout_s)

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        from revstore_tcp.peer_server import TcpPeers

        return await TcpPeers(options, handler).listen()

    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        from revstore_tcp.peer_client import ask

        return await ask(url, question, tls, timeout_s)
