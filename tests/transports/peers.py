"""Marks, addresses and messages for the tests of every peer transport."""

from __future__ import annotations

import socket

import pytest

needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="no IPv6")
all_peers = pytest.mark.parametrize("kind", ["etcd", "grpc", "tcp"])
REJECTED = "rejected connection on peer endpoint"


def with_host(url: str, host: str) -> str:
    return f"{url.partition(':')[0]}://{host}:{url.rpartition(':')[2]}"
