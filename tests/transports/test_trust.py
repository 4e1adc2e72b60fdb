"""Certificates as real issuers deliver them, and certificate files that hang."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop

from revstore.common import detached
from revstore.interfaces.channel import ChannelTls, NotSent
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsOptions
from revstore_conformance.transport.server import expect_failure, until
from revstore_net import watched_files
from revstore_net.peers import caller_names
from tests.support.dns import FakeDns
from tests.support.tls.certificates import Identity, key_pem, make_identity
from tests.transports.peers import all_peers, needs_ipv6, with_host
from tests.transports.support import (
    ECHO,
    LocalServer,
    Logs,
    all_servers,
    assert_echoes,
    grpc_and_tcp,
    listen_error,
    make_cluster,
)

pytestmark = pytest.mark.slow

LOCAL = "127.0.0.1"


@pytest.fixture
def root(tmp_path: Path) -> Identity:
    return make_identity(tmp_path, ca=True)


@pytest.fixture
def hang(monkeypatch: pytest.MonkeyPatch) -> Iterator[set[str]]:
    """Paths on a dead mount, where ``stat`` does not return."""
    paths: set[str] = set()
    release, real = threading.Event(), os.stat

    def stat(path: Any, **options: Any) -> os.stat_result:
        if str(path) in paths:
            assert threading.current_thread() is not threading.main_thread()
            release.wait()
        return real(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    yield paths
    release.set()


@all_servers
async def test_intermediate_ca_for_clients(root: Identity, kind: str) -> None:
    """Both sides can trust an intermediate alone, without trusting its siblings."""
    issuer, sibling = root.issue(ca=True), root.issue(ca=True)
    leaf = issuer.issue(LOCAL)
    outsider = sibling.issue(LOCAL).with_chain(sibling, root)
    async with LocalServer(kind, tls=TlsOptions(*leaf.pair, issuer.crt)) as server:
        await assert_echoes(server.channel(tls=ChannelTls(issuer.crt, *leaf.pair)))
        for tls in (
            ChannelTls(issuer.crt, *outsider.pair),
            ChannelTls(sibling.crt, *leaf.pair),
        ):
            await expect_failure(server.channel(tls=tls).unary(ECHO, b""))


@all_peers
async def test_intermediate_ca_for_members(root: Identity, kind: str) -> None:
    """Members connect when their CA file has no root."""
    issuer = root.issue(ca=True)
    async with make_cluster(kind, tls=True) as cluster:
        m1, m2 = await cluster.pair(tls=PeerTls(*issuer.issue(LOCAL).pair, issuer.crt))
        await cluster.reach(m1, m2)
        await cluster.reach(m2, m1)


@all_peers
@pytest.mark.parametrize("evidence", ["forward", "reverse", "configured", "none"])
@pytest.mark.parametrize("virtual_time", [None, uvloop.new_event_loop])
async def test_unknown_member_with_names_only(
    root: Identity, dns: FakeDns, kind: str, evidence: str, virtual_time: object
) -> None:
    """An unknown caller needs DNS or the configuration to vouch for one of its names."""
    dns.addresses["a.test"] = [LOCAL if evidence == "forward" else "127.0.0.2"]
    dns.names[LOCAL] = "a.set.test" if evidence == "reverse" else "a.other.test"
    dns.stuck = set() if evidence == "none" else {"dead.test"}
    hosts = ["b.set.test"] if evidence == "configured" else []
    names_only = root.issue("dead.test", "a.test", "*.set.test")
    async with make_cluster(kind, tls=True) as cluster:
        tls = PeerTls(*root.issue(LOCAL).pair, root.crt, member_hosts=hosts)
        joiner = await cluster.start(1, tls=tls)
        caller = await cluster.start(2, tls=PeerTls(*names_only.pair, root.crt))
        caller.peers.set_peer(1, joiner.peers.addresses())
        if evidence == "none":
            await cluster.until(lambda: bool(caller.refused), "the rejection")
            assert "not valid for the caller's address" in caller.refused[0][1]
        else:
            await cluster.reach(caller, joiner)
            assert not caller.refused
    assert bool(dns.queries) == (evidence != "configured")


@all_peers
async def test_stuck_name_check(
    root: Identity, dns: FakeDns, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """A caller whose names hang delays no other member, and is rejected in the end."""
    monkeypatch.setattr(caller_names, "CHECK_TIMEOUT_S", 0.05)
    dns.stuck = {"dead.test", LOCAL}
    async with make_cluster(kind, tls=True) as cluster:
        m1, m2 = await cluster.pair(tls=PeerTls(*root.issue(LOCAL).pair, root.crt))
        m3 = await cluster.start(
            3, tls=PeerTls(*root.issue("dead.test").pair, root.crt)
        )
        m3.peers.set_peer(1, m1.peers.addresses())
        await cluster.reach(m2, m1)
        await cluster.until(lambda: bool(m3.refused), "the rejection")


@needs_ipv6
@all_peers
async def test_ipv4_caller_of_a_wildcard(root: Identity, kind: str) -> None:
    """A listener for both families compares IPv4 callers with IPv4 names."""
    tls = PeerTls(*root.issue(LOCAL).pair, root.crt)
    async with make_cluster(kind, tls=True) as cluster:
        m1 = await cluster.start(1, tls=tls, urls=["https://0.0.0.0:0"])
        m2 = await cluster.start(2, tls=tls)
        m2.peers.set_peer(1, [with_host(m1.peers.addresses()[0], LOCAL)])
        await cluster.reach(m2, m1)


@all_servers
async def test_rotation_to_another_key_type(
    root: Identity, tmp_path: Path, kind: str
) -> None:
    """After a rotation, the old certificate is gone, whatever its key type."""
    files = str(tmp_path / "crt"), str(tmp_path / "key")
    root.issue(LOCAL).copy_to(*files)
    async with LocalServer(kind, tls=TlsOptions(*files)) as server:
        for key_type in ("RSA-2048", "P-256", "RSA-2048"):
            issuer = make_identity(tmp_path, ca=True)
            issuer.issue(LOCAL, key_type=key_type).copy_to(*files)
            await assert_echoes(server.channel(tls=ChannelTls(issuer.crt)))


@all_peers
async def test_members_dial_with_the_new_certificate(
    root: Identity, tmp_path: Path, kind: str
) -> None:
    """Outgoing connections pick up a rotated certificate."""
    files = str(tmp_path / "crt"), str(tmp_path / "key")
    root.issue(LOCAL, days=(-2, -1)).copy_to(*files)
    async with make_cluster(kind, tls=True) as cluster:
        m1 = await cluster.start(1, tls=PeerTls(*root.issue(LOCAL).pair, root.crt))
        m2 = await cluster.start(2, tls=PeerTls(*files, root.crt))
        root.issue(LOCAL).copy_to(*files)
        m2.peers.set_peer(1, m1.peers.addresses())
        await cluster.reach(m2, m1)


@all_servers
async def test_revocation_without_restart(root: Identity, kind: str) -> None:
    """A new connection is checked against the current revocation list."""
    leaf, crl = root.issue(LOCAL), Path(root.crt).with_name("crl")
    crl.write_bytes(root.revoke())
    tls = TlsOptions(*leaf.pair, root.crt, crl_file=str(crl))
    client = ChannelTls(root.crt, *leaf.pair)
    async with LocalServer(kind, tls=tls) as server:
        await assert_echoes(server.channel(tls=client))
        for content in (root.revoke(leaf), b"damaged"):
            crl.write_bytes(content)
            await expect_failure(server.channel(tls=client).unary(ECHO, b""))


@all_servers
async def test_files_hang_while_serving(
    root: Identity,
    hang: set[str],
    logs: Logs,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
) -> None:
    """Handshakes go on with the loaded files, and each file ties up one thread."""
    monkeypatch.setattr(watched_files, "CHECK_TIMEOUT_S", 0.02)
    leaf, crl = root.issue(LOCAL), Path(root.crt).with_name("crl")
    crl.write_bytes(root.revoke())
    tls = TlsOptions(*leaf.pair, root.crt, crl_file=str(crl))
    client = ChannelTls(root.crt, *root.issue().pair)
    async with LocalServer(kind, tls=tls) as server:
        before = set(threading.enumerate())
        hang |= {*leaf.pair, str(crl)}
        for _ in range(5):
            await assert_echoes(server.channel(tls=client))

        def file_threads() -> int:
            new = set(threading.enumerate()) - before
            return sum(thread.name == "revstore-files" for thread in new)

        await until(lambda: file_threads() == 2, "one thread for each check")
    assert sum("timed out checking the" in r.getMessage() for r in logs) >= 2


@pytest.mark.parametrize("name", ["cert_file", "trusted_ca_file", "crl_file"])
async def test_files_hang_at_startup(
    root: Identity, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str
) -> None:
    """A file that never opens is reported by name."""
    monkeypatch.setattr(detached, "FILE_TIMEOUT_S", 1.0)
    os.mkfifo(pipe := tmp_path / "pipe")
    leaf = root.issue(LOCAL)
    files = {"cert_file": leaf.crt, "key_file": leaf.key, "trusted_ca_file": root.crt}
    error = await listen_error("grpc", tls=TlsOptions(**{**files, name: str(pipe)}))
    assert str(pipe) in error
    assert "no response from the file system" in error
    writer = os.open(pipe, os.O_RDWR)  # Lets the reading thread end.
    pipe.unlink()
    os.close(writer)


@all_servers
async def test_encrypted_key(root: Identity, tmp_path: Path, kind: str) -> None:
    """An encrypted key is an error instead of a password prompt."""
    leaf = root.issue(LOCAL)
    (tmp_path / leaf.key).write_bytes(key_pem(leaf.private_key, password=b"secret"))
    assert "is encrypted" in await listen_error(kind, tls=TlsOptions(*leaf.pair))


@grpc_and_tcp
async def test_common_name_is_not_a_host(root: Identity, kind: str) -> None:
    """A server certificate without alternative names is rejected with advice."""
    leaf = root.issue(common_name="localhost")
    async with LocalServer(kind, tls=TlsOptions(*leaf.pair)) as server:
        url = with_host(server.url, "localhost")
        with pytest.raises(NotSent, match="reissue it for 'localhost'"):
            await server.channel(url=url, tls=ChannelTls(root.crt)).connect()
