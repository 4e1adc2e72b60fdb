"""Listening and dialing: wildcards, Unix sockets, and names that do not resolve."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from revstore.common import resolver
from revstore.common.urls import same_urls
from revstore.interfaces.channel import NotSent
from revstore_conformance.transport.server import until
from revstore_library.client.endpoints import parse_endpoints
from revstore_net.addresses import parse_http_url
from tests.support.dns import FakeDns
from tests.support.tls.authority import Authority
from tests.transports.peers import all_peers, needs_ipv6, with_host
from tests.transports.support import (
    LocalServer,
    Logs,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    listen_error,
    make_cluster,
)


@pytest.fixture
def sockets(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A working directory whose path is short enough for Unix sockets."""
    with TemporaryDirectory() as directory:
        monkeypatch.chdir(directory)
        yield Path(directory)


@needs_ipv6
@all_servers
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
async def test_wildcards_accept_both_families(kind: str, wildcard: str) -> None:
    """Either wildcard accepts IPv4 and IPv6 clients, and keeps its spelling."""
    async with LocalServer(kind, urls=[f"http://{wildcard}:0"]) as server:
        assert server.url == with_host(server.url, wildcard)
        for host in ("127.0.0.1", "[::1]"):
            await assert_echoes(server.channel(url=with_host(server.url, host)))


@needs_ipv6
@pytest.mark.parametrize("second", ["[::]", "[::1]"])
async def test_one_url_for_each_family(second: str) -> None:
    """A wildcard leaves the other family to a URL that has the same port."""
    async with LocalServer("grpc", urls=["http://0.0.0.0:0"]) as probe:
        urls = [probe.url, with_host(probe.url, second)]
    async with LocalServer("grpc", urls=urls) as server:
        for host in ("127.0.0.1", "[::1]"):
            await assert_echoes(server.channel(url=with_host(server.url, host)))


async def test_wildcard_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a machine without IPv6, ``[::]`` still accepts IPv4 clients."""
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    async with LocalServer("grpc", urls=["http://[::]:0"]) as server:
        await assert_echoes(server.channel(url=with_host(server.url, "127.0.0.1")))


def test_ipv6_zone() -> None:
    """A zone is accepted with or without the URL escape."""
    for host in ("fe80::1%25eth0", "fe80::1%eth0"):
        assert parse_http_url(f"http://[{host}]:1").host == "fe80::1%eth0"


@all_servers
@pytest.mark.parametrize("scheme", ["unix", "unixs"])
@pytest.mark.parametrize("form", ["//{}/", "{}/", "//", ""])
async def test_unix_url_forms(
    ca: Authority, sockets: Path, kind: str, scheme: str, form: str
) -> None:
    """Every spelling names the same socket, whose file name is the TLS host."""
    url = f"{scheme}:{form.format(sockets)}localhost:2379"
    async with LocalServer(kind, urls=[url], tls=ca.server_tls()) as server:
        assert os.listdir() == ["localhost:2379"]
        await assert_echoes(server.channel(tls=ca.client_tls()))
        if scheme == "unixs" and kind != "grpcio":
            with pytest.raises(NotSent, match="CERTIFICATE_VERIFY_FAILED"):
                await server.channel().connect()


@pytest.fixture
def deep(sockets: Path) -> Path:
    """A working directory whose path does not fit in a socket address."""
    (directory := sockets / ("d" * 120)).mkdir()
    os.chdir(directory)
    return directory


@all_servers
@pytest.mark.parametrize("path", ["localhost:1", "./a", f"../{'d' * 40}"])
async def test_relative_socket_in_a_deep_directory(
    deep: Path, kind: str, path: str
) -> None:
    """The socket is created, reached, protected from a second server, and removed."""
    async with LocalServer(kind, urls=[f"unix://{path}"]) as server:
        assert (deep / path).is_socket()
        for url in (server.url, *parse_endpoints(server.url)):
            await assert_echoes(server.channel(url=url))
        assert "another server" in await listen_error(kind, urls=[server.url])
    assert not (deep / path).exists()


@grpc_and_tcp
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
async def test_deep_socket_after_chdir(deep: Path, kind: str) -> None:
    """A change of directory affects neither new connections nor the cleanup."""
    async with LocalServer(kind, urls=["unix://a"]) as server:
        channel = server.channel()
        os.chdir("..")
        (deep.parent / "a").touch()
        await assert_echoes(channel)
    assert not os.listdir(deep)
    assert (deep.parent / "a").exists()


@grpc_and_tcp
async def test_members_on_unix_sockets(ca: Authority, deep: Path, kind: str) -> None:
    """Members connect over TLS on Unix sockets, which have no source address."""
    async with make_cluster(kind, tls=True) as cluster:
        tls = ca.peer_tls("member")
        m1 = await cluster.start(1, tls=tls, urls=["unixs://localhost:1"])
        m2 = await cluster.start(2, tls=tls, urls=["unixs://localhost:2"])
        m1.peers.set_peer(2, m2.peers.addresses())
        await cluster.reach(m1, m2)


@grpc_and_tcp
async def test_tcp_health_check_is_quiet(ca: Authority, logs: Logs, kind: str) -> None:
    """Hanging up before the TLS handshake is no warning, but plain text is one."""
    async with LocalServer(kind, tls=ca.server_tls()) as server:
        port = int(server.url.rpartition(":")[2])
        for data in (b"", b"GET / HTTP/1.1\r\n\r\n"):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(data)
            writer.write_eof()
            await reader.read()
            writer.close()
        await until(lambda: any("HTTP_REQUEST" in str(vars(r)) for r in logs), "a log")
    assert [record.levelname for record in logs].count("WARNING") == 1


@all_peers
async def test_dead_names_block_no_other(dns: FakeDns, kind: str) -> None:
    """More stuck names than any pool has threads delay neither a peer nor shutdown."""
    dns.addresses["alive.test"] = ["127.0.0.1"]
    dns.stuck = {f"dead{number}.test" for number in range(40)}
    async with make_cluster(kind) as cluster:
        m1, m2 = await cluster.start(1), await cluster.start(2)
        url = m2.peers.addresses()[0]
        for member, host in enumerate(sorted(dns.stuck), 10):
            m1.peers.set_peer(member, [with_host(url, host)])
        await until(lambda: dns.stuck <= dns.queries.keys(), "the lookups")
        m1.peers.set_peer(2, [with_host(url, "alive.test")])
        await cluster.reach(m1, m2)
    assert {dns.queries[host] for host in dns.stuck} == {1}


@grpc_and_tcp
async def test_slow_answer_serves_the_next_attempt(
    dns: FakeDns, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """A resolver that is always slower than the connect timeout is still usable."""
    now = [0.0]
    monkeypatch.setattr(resolver, "monotonic", lambda: now[0])
    dns.addresses["slow.test"], dns.stuck = ["127.0.0.1"], {"slow.test"}
    async with LocalServer(kind) as server:
        url = with_host(server.url, "slow.test")
        with pytest.raises(NotSent, match="timed out"):
            await server.channel(url=url, connect_timeout_s=0.01).connect()
        now[0] += 6
        dns.release.set()
        await asyncio.wrap_future(resolver.lookup("slow.test"))
        await assert_echoes(server.channel(url=url))
        assert dns.queries["slow.test"] == 1
        now[0] += resolver.SLOW_ANSWER_KEPT_S
        dns.addresses.clear()
        with pytest.raises(NotSent, match=r"cannot resolve 'slow\.test'"):
            await server.channel(url=url).connect()


@pytest.mark.skipif(sys.platform != "linux", reason="needs 127.0.0.2")
async def test_silent_address_is_tried_last(dns: FakeDns) -> None:
    """After an address has timed out, the host's next address comes first."""
    dns.addresses["two.test"] = ["127.0.0.2", "127.0.0.1"]
    async with LocalServer("grpc") as server:
        silent = "127.0.0.2", int(server.url.rpartition(":")[2])
        # A listener with a full queue drops connection attempts.
        with socket.create_server(silent, backlog=0), socket.create_connection(silent):
            url = with_host(server.url, "two.test")
            with pytest.raises(NotSent, match="timed out"):
                await server.channel(url=url, connect_timeout_s=0.2).connect()
            await assert_echoes(server.channel(url=url))


@pytest.mark.slow
def test_stuck_lookup_does_not_delay_exit() -> None:
    """A process can exit while a lookup is in progress."""
    program = (
        "import socket, threading; from revstore.common import resolver;"
        "socket.getaddrinfo = lambda *_, **__: threading.Event().wait();"
        "resolver.lookup('dead.test')"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("http://[::1]:1", "http://[0:0:0:0:0:0:0:0001]:1", True),
        ("http://Dead.Test:1", "http://dead.test:1", True),
        ("http://a:1,http://b:2", "http://b:2,http://a:1", True),
        ("http://localhost:1", "http://127.0.0.1:1", True),
        ("unix:/a", "unix:///a", True),
        ("http://localhost:1", "http://127.0.0.2:1", False),
        ("http://localhost:1", "https://localhost:1", False),
        ("http://localhost:1", "http://localhost:2", False),
        ("http://a:1", "http://b:1", False),
        ("http://dead.test:1", "http://localhost:1", False),
        ("http://localhost:1", "http://localhost:1,http://127.0.0.2:1", False),
    ],
)
def test_same_urls(
    dns: FakeDns,
    monkeypatch: pytest.MonkeyPatch,
    first: str,
    second: str,
    expected: bool,
) -> None:
    """URLs are compared as addresses, and a stuck name matches only itself."""
    dns.stuck = {"dead.test"}
    if "dead" in first:
        monkeypatch.setattr(resolver, "LOOKUP_TIMEOUT_S", 0.01)
    assert same_urls(first.split(","), second.split(",")) == expected
    assert same_urls(second.split(","), first.split(",")) == expected
