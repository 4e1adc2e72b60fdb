"""Certificates are reloaded at runtime, and broken ones are ignored."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from tests.transports.certificates import Authority
from tests.transports.server_support import ServerFactory, tls_options

from revstore.errors import ConfigError
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import Transport
from revstore_grpc.transport import GrpcTransport
from revstore_grpcio.transport import GrpcioTransport
from revstore_net.certificates import common_name
from revstore_net.tls import FileContext, peer_contexts
from revstore_tcp.transport import TcpTransport

FACTORIES = {
    "grpc": ("https://127.0.0.1:0", GrpcTransport),
    "grpcio": ("https://127.0.0.1:0", GrpcioTransport),
    "tcp": ("tcps://127.0.0.1:0", TcpTransport),
}


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """A CA with two server certificates for this host, "server" and "other"."""
    ca = Authority(tmp_path)
    for name in ("server", "other"):
        ca.sign(name, name, "DNS:localhost,IP:127.0.0.1")
    return ca


def replace(authority: Authority, *suffixes: str) -> None:
    """Overwrite the server's certificate, key or both with the "other" files."""
    for suffix in suffixes:
        Path(authority.path(f"other.{suffix}")).replace(
            authority.path(f"server.{suffix}")
        )


async def served_name(url: str, authority: Authority) -> str:
    """Return the common name that a listener presents to a new connection."""
    context = ssl.create_default_context(cafile=authority.path("ca.crt"))
    context.set_alpn_protocols(["h2"])
    parts = urlsplit(url)
    _, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
    certificate = writer.get_extra_info("peercert")
    writer.close()
    name = common_name(certificate)
    try:
        await writer.wait_closed()
    except (ConnectionError, ssl.SSLError):
        pass  # The server may skip the TLS shutdown.
    return name


@pytest.mark.parametrize("name", FACTORIES)
async def test_new_connections_see_a_new_certificate(
    authority: Authority, name: str
) -> None:
    """A renewed certificate is served without a restart.

    The old one stays in use until both the certificate and the key are replaced.
    """
    url, make = FACTORIES[name]
    transport: Callable[[], Transport] = make
    tls = tls_options(authority.folder)
    async with ServerFactory(transport).serving(urls=[url], tls=tls) as server:
        listening = server.addresses()[0]
        assert await served_name(listening, authority) == "server"
        replace(authority, "crt")
        assert await served_name(listening, authority) == "server"
        replace(authority, "key")
        assert await served_name(listening, authority) == "other"


def test_peers_reload_certificates(authority: Authority) -> None:
    """Both ends of a connection between members re-read their files."""
    tls = PeerTls(
        authority.path("server.crt"),
        authority.path("server.key"),
        authority.path("ca.crt"),
    )
    for context in peer_contexts(tls):
        assert isinstance(context, FileContext)
        assert context._files is not None
        before = context._files._stamp
        Path(tls.cert_file).touch()
        context.wrap_bio(
            ssl.MemoryBIO(),
            ssl.MemoryBIO(),
            server_side=context.protocol == ssl.PROTOCOL_TLS_SERVER,
            server_hostname=None
            if context.protocol == ssl.PROTOCOL_TLS_SERVER
            else "localhost",
        )
        assert context._files._stamp != before


def test_missing_file_keeps_old_certificate(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """A temporarily missing file is tolerated and logged once."""
    caplog.set_level("INFO")
    context = FileContext(ssl.PROTOCOL_TLS_SERVER)
    with pytest.raises(ConfigError, match="cannot read the certificate file"):
        context.use("/nowhere.crt", "/nowhere.key")
    context.use(authority.path("server.crt"), authority.path("server.key"))
    Path(authority.path("server.crt")).unlink()
    for _ in range(3):
        context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    warnings = [
        record for record in caplog.records if "stays in use" in record.getMessage()
    ]
    assert len(warnings) == 1
    replace(authority, "crt", "key")
    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    assert "reloaded the certificate" in caplog.text
