"""Peer certificate checks, compared with etcd 3.7."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from revstore.errors import TransportError
from revstore_conformance.transport.members import TIMEOUT_S
from tests.support.etcd import NO_TOOLS, free_ports, start_etcd, tool
from tests.support.tls.authority import Authority
from tests.transports.support import make_cluster

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

CALLERS = {
    "member": ("member", "IP:127.0.0.1"),
    "other": ("other", "IP:127.0.0.1"),
    "host": ("other", "DNS:member,IP:127.0.0.1"),
    "wildcard": ("other", "DNS:*.example,IP:127.0.0.1"),
    "two_cns": ("member/CN=other", "IP:127.0.0.1"),
    "reversed": ("other/CN=member", "IP:127.0.0.1"),
    "remote": ("member", "DNS:remote.invalid,IP:192.0.2.1"),
    "dns_only": ("member", "DNS:remote.invalid"),
    "no_sans": ("member", ""),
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
    """A CA and a certificate for each caller."""
    ca = Authority(tmp_path_factory.mktemp("certificates"))
    for name, (subject, alt_names) in CALLERS.items():
        ca.sign(name, subject, alt_names)
    ca.sign("server", "member", "IP:127.0.0.1,DNS:member,DNS:a.example")
    return ca


def accepted_by_etcd(
    authority: Authority, directory: Path, flags: dict[str, str]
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
    with start_etcd(directory / "etcd", binary=binary, **files, **urls, **flags):
        for name in CALLERS:
            context = authority.ssl_context()
            context.load_cert_chain(*authority.key_pair(name))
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
async def test_accepts_same_peers_as_etcd(
    authority: Authority, tmp_path: Path, rule: str
) -> None:
    """Under each rule, every transport accepts the same callers as etcd."""
    flags, settings = RULES[rule]
    expected = [*accepted_by_etcd(authority, tmp_path, flags)]
    assert expected

    for kind in ("grpc", "tcp"):
        async with make_cluster(kind, tls=True) as cluster:
            m1 = await cluster.start(1, tls=authority.peer_tls("server", **settings))
            url, accepted = m1.peers.addresses()[0], []
            for name in CALLERS:
                with contextlib.suppress(TransportError):
                    tls = authority.peer_tls(name)
                    await cluster.transport.ask(url, b"?", tls, TIMEOUT_S)
                    accepted.append(name)
            assert accepted == expected
