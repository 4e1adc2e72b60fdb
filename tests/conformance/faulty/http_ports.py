"""Transports that declare ``http_ports``, and ignore one of its options."""

from msgspec.structs import replace
from tests.support.plugins.registration import make_hook

from revstore.hookspecs import TransportPlugin
from revstore_grpc.transport import GrpcTransport


class AlwaysSpeaksHttp2(GrpcTransport):
    async def serve_clients(self, table, options):
        return await super().serve_clients(table, replace(options, http1_only=False))


class IgnoresAddresses(GrpcTransport):
    async def serve_clients(self, table, options):
        tls = replace(options.tls, checks_address=False)
        return await super().serve_clients(table, replace(options, tls=tls))


revstore_register_transport = make_hook(TransportPlugin, globals())
