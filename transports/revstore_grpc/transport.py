"""Entry points for the "grpc" transport. Each imports only its own side."""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.interfaces.channel import Channel, ChannelOptions
from revstore.interfaces.peers import (
    PeerHandler,
    PeerOptions,
    Peers,
    PeerTls,
    PeerTransport,
)
from revstore.interfaces.transport import ServeOptions, ServiceTable
from revstore_grpc.declarations import CAPABILITIES
from revstore_net.addresses import parse_listen_url

if TYPE_CHECKING:
    from revstore_grpc.server import GrpcServer


class GrpcTransport(PeerTransport):
    """Serves clients and connects members over gRPC."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> GrpcServer:
        from revstore_grpc.server import GrpcServer, connection_limits

        limits = connection_limits(options)
        server = GrpcServer(table, limits, options.http, options.traffic)
        server.http1_only = options.http1_only
        alpn = ("http/1.1",) if options.http1_only else ("h2", "http/1.1")
        return await server.listen(options, parse_listen_url, alpn)

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        from revstore_grpc.client import GrpcChannel

        return GrpcChannel(url, options)

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        from revstore_grpc.peer_server import GrpcPeers

        return await GrpcPeers(options, handler).listen()

    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        from revstore_grpc.peer_client import ask

        return await ask(url, question, tls, timeout_s)
