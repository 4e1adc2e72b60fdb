"""Peer certificate authentication on every transport (P-07)."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.transports.certificates import Authority
from tests.transports.peers_support import (
    connected_pair,
    member_certificates,
    members,
    peer_tls,
)

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import PeerTransport
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    Cluster,
    captured_logs,
    was_logged,
)
from revstore_etcd.transport import EtcdTransport
from revstore_grpc.transport import GrpcTransport
from revstore_tcp.transport import TcpTransport

TRANSPORTS: dict[str, type[PeerTransport]] = {
    "etcd": EtcdTransport,
    "grpc": GrpcTransport,
    "tcp": TcpTransport,
}

supports_any_query = pytest.mark.parametrize(
    "transport", ["grpc", "tcp"], indirect=True
)
"""etcd's protocol supports only one query, which the mixed-cluster tests cover."""

REJECTED = "rejected connection on peer endpoint"


def local_url(transport: type[PeerTransport]) -> str:
    """Return a loopback TLS URL with an ephemeral port."""
    scheme = "tcps" if transport is TcpTransport else "https"
    return f"{scheme}://127.0.0.1:0"


@pytest.fixture(params=TRANSPORTS)
def transport(request: pytest.FixtureRequest) -> type[PeerTransport]:
    """Each transport that connects members over sockets."""
    return TRANSPORTS[request.param]


@pytest.fixture
def cluster(transport: type[PeerTransport]) -> Cluster:
    """Return a cluster on this transport."""
    return members(transport, local_url(transport))


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA with certificates for this host under two names, and for another host."""
    ca = member_certificates(tmp_path_factory.mktemp("certificates"))
    ca.sign("namesake", "stranger", "IP:127.0.0.1,DNS:member")
    return ca


async def test_mutual_tls(
    cluster: Cluster, transport: type[PeerTransport], authority: Authority
) -> None:
    """Members with valid certificates exchange messages and streams over TLS."""
    m1, m2 = await cluster.pair(tls=peer_tls(authority, "here"))
    local = local_url(transport).removesuffix("0")
    assert m1.peers.addresses()[0].startswith(local)
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)
    writer = await m1.peers.open_stream(2, b"meta")
    await cluster.until(lambda: bool(m2.streams), "the stream")
    (stream,) = m2.streams
    for _ in range(3):
        await writer.write(bytes(200_000))
    finishing = asyncio.ensure_future(writer.finish())
    assert sum([len(chunk) async for chunk in stream.chunks()]) == 600_000
    stream.accept()
    await finishing


LISTS: dict[str, tuple[dict[str, Any], str]] = {
    "common names": (
        {"allowed_cns": ("x", "member")},
        "its common name is not an allowed one",
    ),
    "host names": (
        {"allowed_hostnames": ("x.example", "localhost")},
        "it is not valid for an allowed host name",
    ),
}


@pytest.mark.parametrize("kind", LISTS)
async def test_allowed_names(cluster: Cluster, authority: Authority, kind: str) -> None:
    """Unlisted names are rejected in both directions, even from a valid address."""
    lists, reason = LISTS[kind]
    m1, m2 = await cluster.pair(tls=peer_tls(authority, "here", **lists))
    await cluster.reach(m1, m2)
    stranger = await cluster.start(3, tls=peer_tls(authority, "namesake"))
    with captured_logs() as lines:
        stranger.peers.set_peer(1, m1.peers.addresses())
        await cluster.until(lambda: bool(stranger.refused), "the rejection")
        assert reason in stranger.refused[0][1]
        assert was_logged(lines, "rejected a member", reason)
        m1.peers.set_peer(3, stranger.peers.addresses())
        await cluster.logged(lines, "member cannot be reached", reason)
    await cluster.reach(m1, m2)
    assert not stranger.messages


async def test_certificate_for_another_address(
    cluster: Cluster, authority: Authority
) -> None:
    """A certificate must match the member's address, unless SAN checks are off."""
    m1 = await cluster.start(1, tls=peer_tls(authority, "here"))
    stranger = await cluster.start(2, tls=peer_tls(authority, "elsewhere"))
    with captured_logs() as lines:
        stranger.peers.set_peer(1, m1.peers.addresses())
        await cluster.until(lambda: bool(stranger.refused), "the rejection")
        assert "not valid for the address" in stranger.refused[0][1]
        m1.peers.set_peer(2, stranger.peers.addresses())
        await cluster.logged(lines, "member cannot be reached", "IP address mismatch")
    assert not m1.messages
    assert not stranger.messages
    lenient = peer_tls(authority, "here", skip_client_san_verification=True)
    lenient_member = await cluster.start(3, tls=lenient)
    stranger.peers.set_peer(3, lenient_member.peers.addresses())
    await cluster.reach(stranger, lenient_member)


async def test_untrusted_caller(
    cluster: Cluster, authority: Authority, tmp_path: Path
) -> None:
    """A caller from an untrusted CA is rejected and logged; others are unaffected."""
    foreign = Authority(tmp_path)
    foreign.sign("here", "member", "IP:127.0.0.1")
    m1, m2 = await connected_pair(cluster, tls=peer_tls(authority, "here"))
    tls = peer_tls(foreign, "here", trusted_ca_file=authority.path("ca.crt"))
    stranger = await cluster.start(3, tls=tls)
    with captured_logs() as lines:
        stranger.peers.set_peer(1, m1.peers.addresses())
        await cluster.logged(lines, "member cannot be reached", "")
        await cluster.logged(lines, REJECTED, "CERTIFICATE_VERIFY_FAILED")
    await cluster.reach(m1, m2)
    assert not m1.messages
    assert not m1.unreachable


async def test_untrusted_server(
    cluster: Cluster, authority: Authority, tmp_path: Path
) -> None:
    """A peer from an untrusted CA is sent nothing, with or without an allow list."""
    foreign = Authority(tmp_path)
    foreign.sign("here", "member", "IP:127.0.0.1")
    stranger = await cluster.start(2, tls=peer_tls(foreign, "here"))
    for allowed in ((), ("member",)):
        m1 = await cluster.start(1, tls=peer_tls(authority, "here", *allowed))
        with captured_logs() as lines:
            m1.peers.set_peer(2, stranger.peers.addresses())
            await cluster.logged(lines, "member cannot be reached", "CERTIFICATE")
    assert not stranger.messages


async def test_plaintext_caller(cluster: Cluster, authority: Authority) -> None:
    """A plaintext caller cannot connect to a TLS listener."""
    m1 = await cluster.start(1, tls=peer_tls(authority, "here"))
    plain = await cluster.start(2, urls=["http://127.0.0.1:0"])
    port = m1.peers.addresses()[0].rpartition(":")[2]
    url = f"http://127.0.0.1:{port}"
    plain.peers.set_peer(1, [url])
    await cluster.until(lambda: bool(plain.unreachable), "on_unreachable")
    assert not plain.peers.stats(1).connected
    assert not m1.callbacks


@supports_any_query
async def test_unknown_caller(cluster: Cluster, authority: Authority) -> None:
    """An unknown peer may connect and query if its certificate matches its address."""
    tls = peer_tls(authority, "here")
    m1 = await cluster.start(1, tls=tls)
    m2 = await cluster.start(2, tls=tls)
    url = m2.peers.addresses()[0]
    m1.peers.set_peer(2, [url])
    await cluster.reach(m1, m2)
    assert await cluster.transport.ask(url, b"?", tls, TIMEOUT_S) == b"2 got ?"


@supports_any_query
async def test_queries_over_tls(cluster: Cluster, authority: Authority) -> None:
    """P-15: a query succeeds only if each side accepts the other's certificate."""
    member = peer_tls(authority, "here", "member")
    m1 = await cluster.start(1, tls=member)
    url = m1.peers.addresses()[0]
    ask = cluster.transport.ask
    assert await ask(url, b"who?", member, TIMEOUT_S) == b"1 got who?"
    with captured_logs() as lines:
        with pytest.raises(TransportError, match="not an allowed one"):
            await ask(url, b"who?", peer_tls(authority, "namesake"), TIMEOUT_S)
        assert was_logged(lines, "connection ended", "not an allowed one")
    strict = peer_tls(authority, "here", "another")
    with pytest.raises(TransportError, match="not an allowed one"):
        await ask(url, b"who?", strict, TIMEOUT_S)
    with pytest.raises(TransportError, match="configure certificates"):
        await ask(url, b"who?", None, TIMEOUT_S)


@supports_any_query
async def test_query_with_dns_only_certificate(
    cluster: Cluster, authority: Authority
) -> None:
    """A DNS-only certificate is accepted once its host is in the member list."""
    authority.sign("byname", "x", "DNS:*.cluster.example")
    m1 = await cluster.start(1, tls=peer_tls(authority, "here"))
    url, ask = m1.peers.addresses()[0], cluster.transport.ask
    newcomer = peer_tls(authority, "byname")
    with pytest.raises(TransportError, match="not valid for the address"):
        await ask(url, b"who?", newcomer, TIMEOUT_S)
    scheme = url.partition(":")[0]
    m1.peers.set_peer(2, [f"{scheme}://two.cluster.example:1"])
    assert await ask(url, b"who?", newcomer, TIMEOUT_S) == b"1 got who?"


async def test_without_a_trusted_ca(cluster: Cluster, authority: Authority) -> None:
    """Members can encrypt their traffic with self-signed certificates."""
    self_signed = peer_tls(authority, "elsewhere", trusted_ca_file="", self_signed=True)
    m1, m2 = await cluster.pair(tls=self_signed)
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)


async def test_bad_certificates(cluster: Cluster, authority: Authority) -> None:
    """Unusable files are reported before the listener opens."""
    for changes, reason in (
        ({"cert_file": "none.crt"}, "none.crt"),
        ({"key_file": authority.path("ca.key")}, "cannot be used together"),
        ({"trusted_ca_file": "", "crl_file": "x"}, "without a trusted CA file"),
        ({"trusted_ca_file": "", "allowed_cns": "x"}, "without a trusted CA file"),
        ({"crl_file": "none.crl"}, "none.crl"),
        ({"crl_file": authority.path("ca.crt")}, "contains no revocation list"),
        ({"trusted_ca_file": authority.path("ca.key")}, "contains no certificate"),
    ):
        with pytest.raises(ConfigError, match=reason):
            await cluster.start(1, tls=peer_tls(authority, "here", **changes))
