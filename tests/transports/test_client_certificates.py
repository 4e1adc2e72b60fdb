"""Client certificate authentication."""

from __future__ import annotations

import asyncio
import datetime
import importlib
import ssl
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from tests.transports.certificates import Authority
from tests.transports.server_support import ServerFactory, tls_options

from revstore.errors import ApiError
from revstore.interfaces.channel import ChannelOptions, ChannelTls
from revstore.interfaces.transport import Call, TlsLimits, Transport
from revstore_conformance.transport.clients import expect_failure, unary
from revstore_grpc.transport import GrpcTransport
from revstore_grpcio.transport import GrpcioTransport
from revstore_net.certificates import common_name
from revstore_tcp.transport import TcpTransport

TRANSPORTS: dict[str, tuple[str, type[Transport]]] = {
    "grpc": ("https://127.0.0.1:0", GrpcTransport),
    "grpcio": ("https://127.0.0.1:0", GrpcioTransport),
    "tcp": ("tcps://127.0.0.1:0", TcpTransport),
}
LIMITED = ["grpc", "tcp"]
"""Transports with configurable TLS versions."""

GCM = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA, a server, and clients with several names."""
    ca = Authority(tmp_path_factory.mktemp("certificates"))
    ca.sign("server", "server", "DNS:localhost,IP:127.0.0.1")
    ca.sign("ann", "ann", "DNS:ann.example")
    ca.sign("two", "root/CN=ann", "DNS:ann")
    return ca


async def authenticated_user(
    kind: str, authority: Authority, client: str, **settings: Any
) -> str:
    """Return the user that the service sees; raise ``ApiError`` if rejected."""
    url, transport = TRANSPORTS[kind]
    ca = authority.path("ca.crt")

    def whoami(call: Call, message: bytes) -> None:
        call.reply(call.metadata().get(":client-common-name", "").encode())

    tls = tls_options(authority.folder, trusted_ca_file=ca, **settings)
    method = unary("/t.S/Who", whoami)
    async with ServerFactory(transport).serving(method, urls=[url], tls=tls) as server:
        stem = authority.path(client) if client else ""
        client_tls = ChannelTls(ca, stem and f"{stem}.crt", stem and f"{stem}.key")
        options = ChannelOptions(tls=client_tls)
        async with transport().open_channel(server.addresses()[0], options) as channel:
            return (await channel.unary("/t.S/Who", b"")).decode()


@pytest.mark.parametrize("kind", TRANSPORTS)
async def test_common_name_is_the_user(authority: Authority, kind: str) -> None:
    """The last common name is the user, as in etcd.

    With ``client_cert_auth``, a client without a certificate is rejected.
    """
    assert await authenticated_user(kind, authority, "ann") == "ann"
    assert await authenticated_user(kind, authority, "two") == "ann"
    error = await expect_failure(
        authenticated_user(kind, authority, "", client_cert_auth=True)
    )
    assert error.code == 14


@pytest.mark.parametrize("kind", TRANSPORTS)
async def test_allowed_host_names(authority: Authority, kind: str) -> None:
    """A certificate must match an allowed host name; its common name is ignored."""
    allowed = ("x.example", "ann.example")
    user = await authenticated_user(kind, authority, "ann", allowed_hostnames=allowed)
    assert user == "ann"
    with pytest.raises(ApiError):
        await authenticated_user(kind, authority, "ann", allowed_hostnames=("ann",))


def revoke(authority: Authority, path: Path, *clients: str, pem: bool = True) -> None:
    """Write a CRL that revokes the given clients."""
    x509: Any = pytest.importorskip("cryptography.x509", reason="no cryptography")
    base = "cryptography.hazmat.primitives"
    serialization: Any = importlib.import_module(f"{base}.serialization")
    hashes: Any = importlib.import_module(f"{base}.hashes")

    def certificate(name: str) -> Any:
        data = Path(authority.path(f"{name}.crt")).read_bytes()
        return x509.load_pem_x509_certificate(data)

    now = datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateRevocationListBuilder(
        issuer_name=certificate("ca").subject, last_update=now, next_update=now
    )
    for client in clients:
        revoked = x509.RevokedCertificateBuilder(certificate(client).serial_number, now)
        builder = builder.add_revoked_certificate(revoked.build())
    key = serialization.load_pem_private_key(
        Path(authority.path("ca.key")).read_bytes(), None
    )
    encoding = serialization.Encoding.PEM if pem else serialization.Encoding.DER
    path.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(encoding))


@pytest.mark.parametrize("kind", TRANSPORTS)
@pytest.mark.parametrize("pem", [True, False], ids=["pem", "der"])
async def test_revoked_certificates(
    authority: Authority, tmp_path: Path, kind: str, pem: bool
) -> None:
    """A revoked certificate is rejected; others from the same CA are accepted."""
    crl = tmp_path / "list.crl"
    revoke(authority, crl, "two", pem=pem)
    assert await authenticated_user(kind, authority, "ann", crl_file=str(crl)) == "ann"
    with pytest.raises(ApiError):
        await authenticated_user(kind, authority, "two", crl_file=str(crl))


async def negotiated(
    url: str, authority: Authority, version_max: ssl.TLSVersion
) -> str:
    """Return the negotiated TLS version and cipher."""
    context = ssl.create_default_context(cafile=authority.path("ca.crt"))
    context.maximum_version = version_max
    parts = urlsplit(url)
    _, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
    session = writer.get_extra_info("ssl_object")
    assert common_name(session.getpeercert()) == "server"
    writer.transport.abort()
    return f"{session.version()} {session.cipher()[0]}"


@pytest.mark.parametrize("kind", LIMITED)
async def test_versions_and_cipher_suites(authority: Authority, kind: str) -> None:
    """The server enforces the configured versions and cipher suites."""
    url, transport = TRANSPORTS[kind]
    v12, v13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3

    async def handshake(limits: TlsLimits, version_max: ssl.TLSVersion) -> str:
        tls = tls_options(authority.folder, limits=limits)
        async with ServerFactory(transport).serving(urls=[url], tls=tls) as server:
            return await negotiated(server.addresses()[0], authority, version_max)

    assert (await handshake(TlsLimits(), v13)).startswith("TLSv1.3")
    old = TlsLimits(max_version="TLS1.2", cipher_suites=(GCM,))
    assert await handshake(old, v13) == "TLSv1.2 ECDHE-ECDSA-AES256-GCM-SHA384"
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await handshake(TlsLimits(min_version="TLS1.3"), v12)


async def test_grpcio_cannot_limit_versions(authority: Authority) -> None:
    """A restriction that grpcio cannot enforce is an error, not silently ignored."""
    url, transport = TRANSPORTS["grpcio"]
    tls = tls_options(authority.folder, limits=TlsLimits(min_version="TLS1.3"))
    assert "another transport" in await ServerFactory(transport).listen_error(
        url, tls=tls
    )
