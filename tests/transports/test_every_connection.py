"""Each connection is checked, on every listener, whether or not it resumes a session."""

from __future__ import annotations

import asyncio
import ssl
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from cryptography import x509

from revstore.errors import TransportError
from revstore.interfaces.channel import ChannelTls, NotSent
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_conformance.transport.members import captured_logs
from revstore_conformance.transport.server import expect_failure
from revstore_grpcio import callers
from revstore_net import tls as net_tls
from tests.support.tls.certificates import PEM, make_identity
from tests.transports.peers import REJECTED, all_peers
from tests.transports.resumer import Resumer
from tests.transports.support import (
    ECHO,
    LocalServer,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    make_cluster,
)

pytestmark = pytest.mark.slow

LOCAL = "127.0.0.1"
DAY_S = 86_400
TLS_1_2, TLS_1_3 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


@pytest.fixture
def root(tmp_path):
    return make_identity(tmp_path, ca=True, days=(-1, 9))


@pytest.fixture
def crl(root, tmp_path):
    (tmp_path / "crl").write_bytes(root.revoke())
    return tmp_path / "crl"


@pytest.fixture
def skip_days(monkeypatch):
    """Move our clock, but not the TLS library's, which resumption does not consult."""

    def skip(days):
        clock = SimpleNamespace(time=lambda: time.time() + days * DAY_S)
        monkeypatch.setattr(net_tls, "native", clock)
        monkeypatch.setattr(callers, "time", clock)

    return skip


@asynccontextmanager
async def resuming(kind, root, identity, version, **rules):
    tls = TlsOptions(*root.issue(LOCAL).pair, root.crt, **rules)
    client = Resumer(identity, version)
    async with LocalServer(kind, tls=tls) as server:
        try:
            yield client, server.url
        finally:
            client.close()


@pytest.mark.parametrize("kind", ["grpc", "grpcio"])
@pytest.mark.parametrize("version", [TLS_1_2, TLS_1_3])
@pytest.mark.parametrize("position", [0, 1, 2])
@pytest.mark.parametrize("event", ["expires", "is revoked"])
async def test_resumed_session(tmp_path, skip_days, kind, version, position, event):
    """A session ends with the leaf (0), the intermediate (1) or the root (2)."""
    days = [(-1, 2 if n == position else 9) for n in range(3)]
    root = make_identity(tmp_path, ca=True, days=days[2])
    issuer = root.issue(ca=True, days=days[1])
    leaf = issuer.issue(days=days[0]).with_chain(issuer, root)
    (crl := tmp_path / "crl").write_bytes(root.revoke())
    async with resuming(kind, root, leaf, version, crl_file=str(crl)) as (client, url):
        assert await client.is_admitted(url)
        assert await client.is_admitted(url)
        assert client.resumed == (kind == "grpcio" or version == TLS_1_2)
        if event == "expires":
            skip_days(3)
        else:
            crl.write_bytes(root.revoke((leaf, issuer, root)[position]))
        assert not await client.is_admitted(url)


async def test_forgotten_paths(root, monkeypatch):
    """Sessions are forgotten along with their paths, so no client is locked out."""
    monkeypatch.setattr(net_tls, "PATHS_MAX", 0)
    async with resuming("grpc", root, root.issue(), TLS_1_2) as (client, url):
        for _ in range(3):
            assert await client.is_admitted(url)
            assert not client.resumed


async def test_refused_session_is_dropped(root, skip_days):
    """After a refusal, the same session leads to a full handshake."""
    async with resuming("grpc", root, root.issue(), TLS_1_2) as (client, url):
        assert await client.is_admitted(url)
        skip_days(3)
        assert not await client.is_admitted(url)
        skip_days(0)
        assert await client.is_admitted(url)
        assert not client.resumed


@all_servers
async def test_open_connection_outlives_its_certificate(root, skip_days, kind):
    """As in etcd, expiry does not cut off a client that is already connected."""
    leaf = root.issue(LOCAL)
    async with LocalServer(kind, tls=TlsOptions(*leaf.pair, root.crt)) as server:
        channel = server.channel(tls=ChannelTls(root.crt, *leaf.pair))
        await assert_echoes(channel)
        skip_days(3)
        await assert_echoes(channel)


@all_servers
async def test_a_string_is_one_allowed_name(root, kind):
    """A string in place of a list does not allow its substrings."""
    tls = TlsOptions(*root.issue(LOCAL).pair, root.crt, allowed_cns="devops")
    async with LocalServer(kind, tls=tls) as server:
        ops, devops = (
            server.channel(tls=ChannelTls(root.crt, *root.issue(common_name=n).pair))
            for n in ("ops", "devops")
        )
        await expect_failure(ops.unary(ECHO, b""))
        await assert_echoes(devops)


def without_required_policy(root):
    """Return a chain that OpenSSL accepts and Go does not."""
    issuer = root.issue(ca=True, extensions=[x509.PolicyConstraints(0, None)])
    return issuer.issue(LOCAL).with_chain(issuer)


@grpc_and_tcp
async def test_client_checks_the_whole_chain(root, kind):
    """The library's client applies etcd's rules to a server."""
    tls = TlsOptions(*without_required_policy(root).pair)
    async with LocalServer(kind, tls=tls) as server:
        with pytest.raises(NotSent, match="policies that its issuers require"):
            await server.channel(tls=ChannelTls(root.crt)).connect()


@all_servers
async def test_client_ignores_a_commented_out_ca(root, tmp_path, kind):
    """Every client reads a CA file as the server does."""
    retired, file = make_identity(tmp_path, ca=True), tmp_path / "bundle"
    file.write_bytes(
        b"# ".join(ca.certificate.public_bytes(PEM) for ca in (root, retired))
    )
    async with LocalServer(kind, tls=TlsOptions(*retired.issue(LOCAL).pair)) as server:
        await assert_echoes(server.channel(tls=ChannelTls(retired.crt)))
        await expect_failure(server.channel(tls=ChannelTls(str(file))).unary(ECHO, b""))


@all_peers
@pytest.mark.sample(every=2)
@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
@pytest.mark.parametrize("reason", ["has been revoked", "policies", "has expired"])
async def test_members_check_the_whole_chain(root, crl, kind, version, reason):
    """A member neither dials nor accepts a peer with a bad intermediate."""
    issuer = root.issue(ca=True, days=(-2, -1 if reason == "has expired" else 2))
    bad = issuer.issue(LOCAL).with_chain(issuer)
    if reason == "policies":
        bad = without_required_policy(root)
    crl.write_bytes(root.revoke(issuer))
    limits = TlsLimits(version, version)
    tls = PeerTls(*root.issue(LOCAL).pair, root.crt, crl_file=str(crl), limits=limits)
    async with make_cluster(kind, tls=True) as cluster:
        member = await cluster.start(1, tls=tls)
        outsider = await cluster.start(2, tls=PeerTls(*bad.pair, root.crt))
        with captured_logs() as lines:
            outsider.peers.set_peer(1, member.peers.addresses())
            late = "rejected a member" if "revoked" in reason else ""
            await cluster.logged(lines, late or REJECTED, reason)
        with pytest.raises(TransportError, match=reason):
            await cluster.transport.ask(outsider.peers.addresses()[0], b"", tls, 10)
        with captured_logs() as lines:
            member.peers.set_peer(2, outsider.peers.addresses())
            await cluster.logged(lines, "member is unreachable", reason)
        assert not member.peers.stats(2).connected


@pytest.mark.parametrize(
    "path", ["/raft/probing", "/raft/stream/message/2", "/version"]
)
async def test_etcd_transport_checks_every_path(root, path):
    """A caller outside the allow list gets no answer but the rejection."""
    tls = PeerTls(*root.issue(LOCAL).pair, root.crt, allowed_cns=["member"])
    async with make_cluster("etcd", tls=True) as cluster:
        port = urlsplit((await cluster.start(1, tls=tls)).peers.addresses()[0]).port
        context = Resumer(root.issue(LOCAL), TLS_1_3).context
        reader, writer = await asyncio.open_connection(LOCAL, port, ssl=context)
        writer.write(f"GET {path} HTTP/1.1\r\nhost: x\r\n\r\n".encode())
        status = await reader.readline()
        writer.transport.abort()
    assert b" 403 " in status
