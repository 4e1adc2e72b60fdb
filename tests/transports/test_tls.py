"""TLS for clients: authentication, revocation, protocol limits and rotation."""

from __future__ import annotations

import importlib
import os
import shutil
import ssl
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from revstore.errors import Code, ConfigError
from revstore.interfaces.channel import ChannelTls, NotSent
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import Call, TlsLimits, TlsOptions
from revstore_conformance.transport.server import expect_failure, unary
from revstore_grpc.link import TLS_WRITE_BYTES
from revstore_net.name_and_crl_checks import common_name
from revstore_net.tls import peer_contexts
from tests.support.tls.authority import Authority
from tests.transports.support import (
    LocalServer,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    listen_error,
    local_url,
    open_socket,
)


def whoami(call: Call, message: bytes) -> None:
    call.reply(call.metadata().get(":client-common-name", "").encode())


async def authenticate(
    kind: str, ca: Authority, client: ChannelTls, **rules: Any
) -> str:
    """Return the user name seen by the service. Raises: ApiError."""
    tls = ca.server_tls(trusted_ca_file=ca.path("ca.crt"), **rules)
    async with LocalServer(kind, unary("/t.S/Who", whoami), tls=tls) as server:
        return (await server.channel(tls=client).unary("/t.S/Who", b"")).decode()


@all_servers
async def test_common_name_is_the_user(ca: Authority, kind: str) -> None:
    """The last common name is the user, as in etcd. Anonymous clients are rejected."""
    assert await authenticate(kind, ca, ca.client_tls("ann")) == "ann"
    assert await authenticate(kind, ca, ca.client_tls("two_cns")) == "ann"
    anonymous = authenticate(kind, ca, ca.client_tls(), client_cert_auth=True)
    assert (await expect_failure(anonymous)).code == Code.UNAVAILABLE


@all_servers
async def test_allowed_host_names(ca: Authority, kind: str) -> None:
    """A certificate must match an allowed host name; its common name is ignored."""
    log_in = partial(authenticate, kind, ca, ca.client_tls("ann"))
    assert await log_in(allowed_hostnames=("x.example", "ann.example")) == "ann"
    await expect_failure(log_in(allowed_hostnames=("ann",)))


@grpc_and_tcp
async def test_channel_verifies_server(ca: Authority, kind: str) -> None:
    """A channel checks the server's CA and name unless verification is disabled."""
    log_in = partial(authenticate, kind, ca, client_cert_auth=True)
    insecure = ca.client_tls("ann", trusted_ca_file="", insecure_skip_verify=True)
    assert await log_in(insecure) == "ann"
    with pytest.raises(NotSent, match="CERTIFICATE_VERIFY_FAILED"):
        await log_in(ca.client_tls("ann", trusted_ca_file=""))
    with pytest.raises(NotSent, match="other"):
        await log_in(ca.client_tls("ann", server_name="other"))


@grpc_and_tcp
async def test_large_messages(ca: Authority, kind: str) -> None:
    """Messages that span many TLS records arrive intact."""
    async with LocalServer(kind, tls=ca.server_tls()) as server:
        assert server.url.startswith(local_url(kind, tls=True).removesuffix("0"))
        await assert_echoes(server.channel(tls=ca.client_tls()), bytes(900_000))


def make_crl(ca: Authority, name: str, encoding: str) -> bytes:
    """Return a CRL that revokes the named certificate."""
    x509 = pytest.importorskip("cryptography.x509", reason="no cryptography")
    formats = importlib.import_module("cryptography.hazmat.primitives.serialization")
    hashes = importlib.import_module("cryptography.hazmat.primitives.hashes")
    cert = x509.load_pem_x509_certificate((ca.directory / f"{name}.crt").read_bytes())
    key = formats.load_pem_private_key((ca.directory / "ca.key").read_bytes(), None)
    now = datetime(2024, 1, 1, tzinfo=UTC)
    entry = x509.RevokedCertificateBuilder(cert.serial_number, now).build()
    builder = x509.CertificateRevocationListBuilder(cert.issuer, now, now)
    crl = builder.add_revoked_certificate(entry).sign(key, hashes.SHA256())
    return bytes(crl.public_bytes(getattr(formats.Encoding, encoding)))


@all_servers
@pytest.mark.parametrize("encoding", ["PEM", "DER"])
async def test_crl(ca: Authority, tmp_path: Path, kind: str, encoding: str) -> None:
    """A revoked certificate is rejected; others from the same CA are accepted."""
    (tmp_path / "crl").write_bytes(make_crl(ca, "two_cns", encoding))
    log_in = partial(authenticate, kind, ca, crl_file=str(tmp_path / "crl"))
    assert await log_in(ca.client_tls("ann")) == "ann"
    await expect_failure(log_in(ca.client_tls("two_cns")))


@all_servers
async def test_bad_certificates(ca: Authority, kind: str) -> None:
    """Unusable files are reported before the listener opens."""
    for tls, reason in (
        (ca.server_tls(cert_file="none.crt"), "none.crt"),
        (ca.server_tls(key_file="none.key"), "none.key"),
        (ca.server_tls(key_file=ca.path("ca.key")), "cannot be used together"),
        (ca.server_tls(trusted_ca_file="none.crt"), "none.crt"),
        (ca.server_tls(trusted_ca_file=ca.path("ca.key")), "contains no certificate"),
        (ca.server_tls(client_cert_auth=True), "without a trusted CA file"),
    ):
        assert reason in await listen_error(kind, tls=tls)


async def handshake(url: str, context: ssl.SSLContext) -> tuple[str, str, str]:
    """Return the server's common name and the negotiated version and cipher."""
    async with open_socket(url, ssl=context) as (_, writer):
        tls = writer.get_extra_info("ssl_object")
        return common_name(tls.getpeercert()), tls.version(), tls.cipher()[0]


@grpc_and_tcp
async def test_versions_and_cipher_suites(ca: Authority, kind: str) -> None:
    """The server enforces the configured versions and cipher suites."""
    context = ca.ssl_context()

    async def negotiate(**limits: Any) -> tuple[str, str, str]:
        tls = ca.server_tls(limits=TlsLimits(**limits))
        async with LocalServer(kind, tls=tls) as server:
            return await handshake(server.url, context)

    assert (await negotiate())[:2] == ("server", "TLSv1.3")
    suites = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]
    result = await negotiate(max_version="TLS1.2", cipher_suites=suites)
    assert result == ("server", "TLSv1.2", "ECDHE-ECDSA-AES256-GCM-SHA384")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await negotiate(min_version="TLS1.3")


async def test_grpcio_cannot_limit_versions(ca: Authority) -> None:
    """A restriction that grpcio cannot enforce is an error, not silently ignored."""
    tls = ca.server_tls(limits=TlsLimits(min_version="TLS1.3"))
    assert "another transport" in await listen_error("grpcio", tls=tls)


@pytest.fixture
def files(ca: Authority, tmp_path: Path) -> tuple[str, str]:
    """Copies of the server's certificate and key that the test can overwrite."""
    cert, key = ca.key_pair("server")
    return shutil.copy(cert, str(tmp_path)), shutil.copy(key, str(tmp_path))


def rotate(ca: Authority, path: str) -> None:
    """Atomically replace a certificate or key with the one for "member"."""
    os.replace(shutil.copy(ca.path("member" + Path(path).suffix), f"{path}.new"), path)


@all_servers
async def test_rotation(ca: Authority, files: tuple[str, str], kind: str) -> None:
    """A new certificate is served as soon as both of its files have been replaced."""
    async with LocalServer(kind, tls=TlsOptions(*files)) as server:
        for path in files:
            assert (await handshake(server.url, ca.ssl_context("h2")))[0] == "server"
            rotate(ca, path)
        assert (await handshake(server.url, ca.ssl_context("h2")))[0] == "member"


async def test_peers_reload_certificates(
    ca: Authority, files: tuple[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    """Both peer contexts reload their files. A missing file is logged only once."""
    caplog.set_level("INFO")
    contexts = peer_contexts(PeerTls(*files, ca.path("ca.crt")))

    async def connect() -> None:
        for context in contexts:
            await context.refresh()

    os.unlink(files[0])
    with pytest.raises(ConfigError, match="cannot read the certificate file"):
        peer_contexts(PeerTls(*files))
    for _ in range(3):
        await connect()
    assert caplog.text.count("cannot reload the certificate") == 1
    for path in files:
        rotate(ca, path)
    await connect()
    assert caplog.text.count("reloaded the certificate") == 1


@pytest.mark.parametrize("excess", [-100, 0, 1, 3 * TLS_WRITE_BYTES + 7])
async def test_large_messages_are_regrouped_intact(ca: Authority, excess: int) -> None:
    """Output that is written in several pieces arrives whole and in order."""
    async with LocalServer("grpc", tls=ca.server_tls()) as server:
        channel = server.channel(tls=ca.client_tls())
        for seed in range(3):  # The first response prepares the fast path.
            message = Random(seed).randbytes(TLS_WRITE_BYTES + excess)
            await assert_echoes(channel, message)
