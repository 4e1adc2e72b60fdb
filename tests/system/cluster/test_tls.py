"""Tests for TLS on peer connections."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.tls.authority import Authority

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def check_replication(cluster: Cluster) -> None:
    """Start the members with https peer URLs, and check that a write is replicated."""
    for member in cluster.members.values():
        member.peer_url = member.peer_url.replace("http:", "https:")
    for member in cluster.members.values():
        member.command = cluster.command(member)
    cluster.start()
    first, *others = cluster.members.values()
    cluster.ctl("put", "a", "1", on=first)
    for member in others:
        assert cluster.ctl("get", "a", on=member) == "a\n1\n"


@pytest.mark.sample("grpc")
@pytest.mark.parametrize("transport", ["tcp", "grpc"])
def test_allowed_common_name(tmp_path: Path, transport: str) -> None:
    """Members authenticate each other by common name."""
    authority = Authority(tmp_path)
    flags = [
        f"--peer-transport={transport}",
        f"--peer-cert-file={authority.path('member.crt')}",
        f"--peer-key-file={authority.path('member.key')}",
        f"--peer-trusted-ca-file={authority.path('ca.crt')}",
        "--peer-client-cert-auth",
        "--peer-cert-allowed-cn=member",
        "--tls-min-version=TLS1.3",
    ]
    with Cluster(tmp_path, ("lmdb", "memory", "memory"), flags) as cluster:
        hosts = [f"IP:{member.host}" for member in cluster.members.values()]
        authority.sign("member", "member", ",".join(hosts))
        check_replication(cluster)


def test_self_signed_certificates(tmp_path: Path) -> None:
    """With ``peer-auto-tls``, each member creates its own certificate."""
    pytest.importorskip("cryptography", reason="needed to generate certificates")
    with Cluster(tmp_path, ("memory",) * 3, ["--peer-auto-tls"]) as cluster:
        check_replication(cluster)
