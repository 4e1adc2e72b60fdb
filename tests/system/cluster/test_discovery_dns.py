"""Discovering a new cluster's members through DNS."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from revstore.errors import ConfigError
from revstore_features.membership.discovery.dns import (
    Record,
    discover,
    find_local_record,
)
from tests.support.config import load

RECORDS = {
    "_etcd-server._tcp.example.test.": ("localhost", "other.invalid"),
    "_etcd-server-ssl-blue._tcp.example.test.": ("localhost",),
}


@pytest.fixture
def resolver() -> Iterator[Any]:
    """Yield a resolver that uses a local DNS server."""
    message: Any = pytest.importorskip("dns.message", reason="no dnspython")
    import dns.rcode
    import dns.resolver
    import dns.rrset

    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 0))

    def serve() -> None:
        while True:
            data, client = server.recvfrom(4096)
            if not data:
                return
            query = message.from_wire(data)
            response = message.make_response(query)
            name = query.question[0].name
            hosts = RECORDS.get(str(name), ())
            if hosts:
                texts = [f"0 0 2380 {host}." for host in hosts]
                response.answer.append(
                    dns.rrset.from_text(name, 60, "IN", "SRV", *texts)
                )
            else:
                response.set_rcode(dns.rcode.NXDOMAIN)
            server.sendto(response.to_wire(), client)

    thread = threading.Thread(target=serve)
    thread.start()
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers, resolver.port = ["127.0.0.1"], server.getsockname()[1]
    yield resolver
    server.sendto(b"", server.getsockname())
    thread.join()
    server.close()


def test_srv_records_become_members(resolver: Any) -> None:
    """Each record becomes a member, and the local one is identified by address."""
    config = load("--name=a", "--discovery-srv=example.test")
    result = discover(config.config, resolver)
    assert result.initial_cluster == {
        "a": ("http://localhost:2380",),
        "a-0": ("http://other.invalid:2380",),
    }


def test_suffix_and_tls(resolver: Any) -> None:
    """The service name contains the suffix, and ``-ssl`` records imply TLS."""
    flags = ["--discovery-srv=example.test", "--discovery-srv-name=blue"]
    config = load(*flags).config
    with pytest.raises(ConfigError, match="https://localhost:2380 matches"):
        discover(config, resolver)
    flags.append("--initial-advertise-peer-urls=https://127.0.0.1:2380")
    result = discover(load(*flags).config, resolver)
    assert result.initial_advertise_peer_urls == ("https://localhost:2380",)


def test_no_records(resolver: Any) -> None:
    """The error for a domain without records contains the service names."""
    config = load("--discovery-srv=none.test").config
    with pytest.raises(ConfigError, match=r"_etcd-server\._tcp\.none\.test"):
        discover(config, resolver)


def test_local_record_is_matched_by_address() -> None:
    """The host name may differ, but the scheme, port and address must match."""
    addresses = {"a.test": "10.0.0.1", "10.0.0.1": "10.0.0.1", "b.test": "10.0.0.2"}
    records = [Record("http", "b.test", 2380), Record("http", "a.test", 2380)]

    def find_local(url: str) -> Record | None:
        return find_local_record(
            records, [url], lambda host, _: frozenset([addresses.get(host, "")])
        )

    assert find_local("http://10.0.0.1:2380") == records[1]
    assert find_local("https://10.0.0.1:2380") is None
    assert find_local("http://10.0.0.1:2381") is None
