"""Peer certificate checks, compared with etcd 3.7."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from tests.support.etcd import NO_TOOLS, free_ports, start_etcd, tool
from tests.transports.certificates import Authority
from tests.transports.peers_support import members, peer_tls

from revstore.errors import TransportError
from revstore.interfaces.peers import PeerTransport
from revstore_conformance.transport.members import TIMEOUT_S
from revstore_grpc.transport import GrpcTransport
from revstore_tcp.transport import TcpTransport

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

CALLERS = {
    "member": ("member", "IP:127.0.0.1"),
    "other": ("other", "IP:127.0.0.1"),
    "host": ("other", "DNS:member,IP:127.0.0.1"),
    "wildcard": ("other", "DNS:*.example,IP:127.0.0.1"),
    "two": ("member/CN=other", "IP:127.0.0.1"),
    "owt": ("other/CN=member", "IP:127.0.0.1"),
    "far": ("member", "DNS:far.invalid,IP:192.0.2.1"),
    "nowhere": ("member", "DNS:far.invalid"),
    "plain": ("member", ""),
}
"""Common name and SANs of each caller's certificate."""

RULES: dict[str, tuple[dict[str, str], dict[str, Any]]] = {
    "trusted CA": ({}, {}),
    "common name": (
        {"peer_cert_allowed_cn": "x,member"},
        {"allowed_cns": ("x", "member")},
    ),
    "host name": (
        {"peer_cert_allowed_hostname": "member,a.example"},
        {"allowed_hostnames": ("member", "a.example")},
    ),
    "any address": (
        {"peer_skip_client_san_verification": "true"},
        {"skip_client_san_verification": True},
    ),
}
"""etcd flags and the equivalent transport settings."""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA and the certificates of all callers."""
    ca = Authority(tmp_path_factory.mktemp("certificates"))
    for name, (subject, alternative) in CALLERS.items():
        ca.sign(name, subject, alternative)
    ca.sign("server", "member", "IP:127.0.0.1,DNS:member,DNS:a.example")
    return ca


def accepted_by_etcd(
    authority: Authority, folder: Path, flags: dict[str, str]
) -> Iterator[str]:
    """Yield the callers that etcd accepts on its peer port."""
    binary = tool("etcd")
    if binary is None:
        pytest.skip(NO_TOOLS)
    (port,) = free_ports(1)
    url = f"https://127.0.0.1:{port}"
    files = {
        "peer_cert_file": authority.path("server.crt"),
        "peer_key_file": authority.path("server.key"),
        "peer_trusted_ca_file": authority.path("ca.crt"),
    }
    urls = {
        "listen_peer_urls": url,
        "initial_advertise_peer_urls": url,
        "initial_cluster": f"m={url}",
    }
    with start_etcd(folder / "etcd", binary=binary, **files, **urls, **flags):
        for name in CALLERS:
            context = ssl.create_default_context(cafile=authority.path("ca.crt"))
            context.load_cert_chain(
                authority.path(f"{name}.crt"), authority.path(f"{name}.key")
            )
            connection = HTTPSConnection("127.0.0.1", port, context=context, timeout=20)
            try:
                connection.request("GET", "/members")
                if connection.getresponse().status == 200:
                    yield name
            except (OSError, HTTPException):
                continue
            finally:
                connection.close()


@pytest.mark.parametrize("rule", RULES)
async def test_same_peers_accepted_as_etcd(
    authority: Authority, tmp_path: Path, rule: str
) -> None:
    """Under each rule, every transport accepts the same callers as etcd."""
    flags, settings = RULES[rule]
    expected = [*accepted_by_etcd(authority, tmp_path, flags)]
    assert expected

    transports: dict[str, type[PeerTransport]] = {
        "https": GrpcTransport,
        "tcps": TcpTransport,
    }
    for scheme, transport in transports.items():
        async with members(transport, f"{scheme}://127.0.0.1:0") as cluster:
            m1 = await cluster.start(1, tls=peer_tls(authority, "server", **settings))
            url, accepted = m1.peers.addresses()[0], []
            for name in CALLERS:
                with contextlib.suppress(TransportError):
                    tls = peer_tls(authority, name)
                    await cluster.transport.ask(url, b"?", tls, TIMEOUT_S)
                    accepted.append(name)
            assert accepted == expected
