"""Helpers for peer tests: in-process clusters and peer TLS."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.transports.certificates import Authority

from revstore.interfaces.peers import PeerTls, PeerTransport
from revstore_conformance.transport.members import Cluster, Member


class Loopback:
    """Minimal harness for reusing the conformance suite's recording members."""

    def __init__(self, url: str, transport: type[PeerTransport]) -> None:
        self._url = url
        self._transport = transport

    def transport(self) -> PeerTransport:
        return self._transport()

    def url(self) -> str:
        return self._url

    async def garbage(self, url: str, data: bytes) -> None:
        raise AssertionError("not used here")


def members(transport: type[PeerTransport], url: str) -> Cluster:
    """Return a cluster whose members listen on this URL."""
    return Cluster(Loopback(url, transport))


async def connected_pair(cluster: Cluster, **options: Any) -> tuple[Member, Member]:
    """Start and connect two members, discarding any failures during startup."""
    m1, m2 = await cluster.pair(**options)
    await cluster.reach(m1, m2)
    m1.unreachable.clear()
    return m1, m2


def member_certificates(folder: Path) -> Authority:
    """Create a CA and certificates for this host and for another host."""
    authority = Authority(folder)
    authority.sign("here", "member", "IP:127.0.0.1,DNS:localhost")
    authority.sign("elsewhere", "stranger", "IP:192.0.2.1")
    return authority


def peer_tls(authority: Authority, name: str, *allowed: str, **changes: Any) -> PeerTls:
    """Return peer TLS settings; ``allowed`` lists the allowed common names."""
    settings = {
        "cert_file": authority.path(f"{name}.crt"),
        "key_file": authority.path(f"{name}.key"),
        "trusted_ca_file": authority.path("ca.crt"),
        "allowed_cns": allowed,
        **changes,
    }
    return PeerTls(**settings)
