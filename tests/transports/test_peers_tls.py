"""Peer certificate authentication on every transport (P-07)."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from revstore.errors import ConfigError, TransportError
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    PeerGroup,
    captured_logs,
    was_logged,
)
from tests.support.tls.authority import Authority
from tests.transports.peers import REJECTED
from tests.transports.support import (
    connected_pair,
    grpc_and_tcp,
    local_url,
    make_cluster,
)


@pytest.fixture(params=["etcd", "grpc", "tcp"])
def kind(request: pytest.FixtureRequest) -> str:
    """Return each peer transport. tests/etcd/rafthttp covers queries over "etcd"."""
    return str(request.param)


@pytest.fixture
def cluster(kind: str) -> PeerGroup:
    return make_cluster(kind, tls=True)


@pytest.fixture(scope="module")
def other_ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA that the cluster does not trust."""
    other = Authority(tmp_path_factory.mktemp("untrusted"))
    other.sign("member", "member", "IP:127.0.0.1")
    return other


async def test_mutual_tls(cluster: PeerGroup, kind: str, ca: Authority) -> None:
    """Members with valid certificates exchange messages and streams over TLS."""
    m1, m2 = await cluster.pair(tls=ca.peer_tls("member"))
    local = local_url(kind, tls=True).removesuffix("0")
    assert m1.peers.addresses()[0].startswith(local)
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)
    writer = await m1.peers.open_stream(2, b"meta")
    await cluster.until(lambda: bool(m2.streams), "the stream")
    (stream,) = m2.streams
    for _ in range(3):
        await writer.write(bytes(200_000))
    finish = asyncio.ensure_future(writer.finish())
    assert sum([len(chunk) async for chunk in stream.chunks()]) == 600_000
    stream.accept()
    await finish


@pytest.mark.parametrize(
    ("rules", "reason"),
    [
        ({"allowed_cns": ("x", "member")}, "its common name is not allowed"),
        ({"allowed_hostnames": ("x.example", "localhost")}, "any allowed host name"),
    ],
)
async def test_allowed_names(
    cluster: PeerGroup, ca: Authority, rules: dict[str, Any], reason: str
) -> None:
    """Unlisted names are rejected in both directions, even from a valid address."""
    m1, m2 = await cluster.pair(tls=ca.peer_tls("member", **rules))
    await cluster.reach(m1, m2)
    outsider = await cluster.start(3, tls=ca.peer_tls("impostor"))
    with captured_logs() as lines:
        outsider.peers.set_peer(1, m1.peers.addresses())
        await cluster.until(lambda: bool(outsider.refused), "the rejection")
        assert reason in outsider.refused[0][1]
        assert was_logged(lines, "rejected a member", reason)
        m1.peers.set_peer(3, outsider.peers.addresses())
        await cluster.logged(lines, "member is unreachable", reason)
    await cluster.reach(m1, m2)
    assert not outsider.messages


async def test_certificate_for_another_address(
    cluster: PeerGroup, ca: Authority
) -> None:
    """A certificate must match the member's address, unless SAN checks are off."""
    m1 = await cluster.start(1, tls=ca.peer_tls("member"))
    outsider = await cluster.start(2, tls=ca.peer_tls("remote"))
    with captured_logs() as lines:
        outsider.peers.set_peer(1, m1.peers.addresses())
        await cluster.until(lambda: bool(outsider.refused), "the rejection")
        assert "not valid for the caller's address" in outsider.refused[0][1]
        m1.peers.set_peer(2, outsider.peers.addresses())
        await cluster.logged(lines, "member is unreachable", "IP address mismatch")
    assert not m1.messages
    assert not outsider.messages
    lenient = ca.peer_tls("member", skip_client_san_verification=True)
    lenient_member = await cluster.start(3, tls=lenient)
    outsider.peers.set_peer(3, lenient_member.peers.addresses())
    await cluster.reach(outsider, lenient_member)


async def test_untrusted_caller(
    cluster: PeerGroup, ca: Authority, other_ca: Authority
) -> None:
    """An untrusted caller is rejected and logged; other members are unaffected."""
    m1, m2 = await connected_pair(cluster, tls=ca.peer_tls("member"))
    tls = other_ca.peer_tls("member", trusted_ca_file=ca.path("ca.crt"))
    outsider = await cluster.start(3, tls=tls)
    with captured_logs() as lines:
        outsider.peers.set_peer(1, m1.peers.addresses())
        await cluster.logged(lines, "member is unreachable", "")
        await cluster.logged(lines, REJECTED, "CERTIFICATE_VERIFY_FAILED")
    await cluster.reach(m1, m2)
    assert not m1.messages
    assert not m1.unreachable


async def test_untrusted_server(
    cluster: PeerGroup, ca: Authority, other_ca: Authority
) -> None:
    """Nothing is sent to an untrusted peer, with or without an allow list."""
    outsider = await cluster.start(2, tls=other_ca.peer_tls("member"))
    for allowed in ((), ("member",)):
        m1 = await cluster.start(1, tls=ca.peer_tls("member", allowed_cns=allowed))
        with captured_logs() as lines:
            m1.peers.set_peer(2, outsider.peers.addresses())
            await cluster.logged(lines, "member is unreachable", "CERTIFICATE")
    assert not outsider.messages


async def test_plaintext_caller(cluster: PeerGroup, ca: Authority) -> None:
    """A plaintext caller cannot connect to a TLS listener."""
    m1 = await cluster.start(1, tls=ca.peer_tls("member"))
    plain = await cluster.start(2, urls=["http://127.0.0.1:0"])
    port = m1.peers.addresses()[0].rpartition(":")[2]
    url = f"http://127.0.0.1:{port}"
    plain.peers.set_peer(1, [url])
    await cluster.until(lambda: bool(plain.unreachable), "on_unreachable")
    assert not plain.peers.stats(1).connected
    assert not m1.callbacks


@grpc_and_tcp
async def test_unknown_caller(cluster: PeerGroup, ca: Authority) -> None:
    """An unknown peer may connect and query if its certificate matches its address."""
    tls = ca.peer_tls("member")
    m1 = await cluster.start(1, tls=tls)
    m2 = await cluster.start(2, tls=tls)
    url = m2.peers.addresses()[0]
    m1.peers.set_peer(2, [url])
    await cluster.reach(m1, m2)
    assert await cluster.transport.ask(url, b"?", tls, TIMEOUT_S) == b"2 got ?"


@grpc_and_tcp
async def test_queries_over_tls(cluster: PeerGroup, ca: Authority) -> None:
    """P-15: a query succeeds only if each side accepts the other's certificate."""
    member = ca.peer_tls("member", allowed_cns=["member"])
    m1 = await cluster.start(1, tls=member)
    url = m1.peers.addresses()[0]
    ask = cluster.transport.ask
    assert await ask(url, b"who?", member, TIMEOUT_S) == b"1 got who?"
    with captured_logs() as lines:
        with pytest.raises(TransportError, match="is not allowed"):
            await ask(url, b"who?", ca.peer_tls("impostor"), TIMEOUT_S)
        assert was_logged(lines, "connection ended", "is not allowed")
    strict = ca.peer_tls("member", allowed_cns=["another"])
    with pytest.raises(TransportError, match="is not allowed"):
        await ask(url, b"who?", strict, TIMEOUT_S)
    with pytest.raises(TransportError, match="configure certificates"):
        await ask(url, b"who?", None, TIMEOUT_S)


@grpc_and_tcp
async def test_query_with_dns_only_certificate(
    cluster: PeerGroup, ca: Authority
) -> None:
    """A DNS-only certificate is accepted once its host is in the member list."""
    m1 = await cluster.start(1, tls=ca.peer_tls("member"))
    url, ask = m1.peers.addresses()[0], cluster.transport.ask
    newcomer = ca.peer_tls("wildcard")
    with pytest.raises(TransportError, match="not valid for the caller's address"):
        await ask(url, b"who?", newcomer, TIMEOUT_S)
    scheme = url.partition(":")[0]
    m1.peers.set_peer(2, [f"{scheme}://two.cluster.example:1"])
    assert await ask(url, b"who?", newcomer, TIMEOUT_S) == b"1 got who?"


async def test_without_a_trusted_ca(cluster: PeerGroup, ca: Authority) -> None:
    """Members can encrypt their traffic with self-signed certificates."""
    self_signed = ca.peer_tls("remote", trusted_ca_file="", self_signed=True)
    m1, m2 = await cluster.pair(tls=self_signed)
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)


async def test_bad_certificates(cluster: PeerGroup, ca: Authority) -> None:
    """Unusable files are reported before the listener opens."""
    for changes, reason in (
        ({"cert_file": "none.crt"}, "none.crt"),
        ({"key_file": ca.path("ca.key")}, "cannot be used together"),
        ({"trusted_ca_file": "", "crl_file": "x"}, "without a trusted CA file"),
        ({"trusted_ca_file": "", "allowed_cns": "x"}, "without a trusted CA file"),
        ({"crl_file": "none.crl"}, "none.crl"),
        ({"crl_file": ca.path("ca.crt")}, "contains no revocation list"),
        ({"trusted_ca_file": ca.path("ca.key")}, "contains no certificate"),
    ):
        with pytest.raises(ConfigError, match=reason):
            await cluster.start(1, tls=ca.peer_tls("member", **changes))
