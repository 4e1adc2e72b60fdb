"""Tests for the client against real revstore and etcd servers, on all transports."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

import revstore
import revstore.aio
import revstore.client
from revstore import errors
from revstore.client import ChannelTls, Client
from revstore.errors import Unavailable
from tests.plugins.library.client.fakes import raises_api_error
from tests.support.etcd import ETCD, NO_ETCD, start_etcd
from tests.support.library import get_value, serve
from tests.support.server import start_server
from tests.support.tls.authority import Authority

pytestmark = pytest.mark.slow


@pytest.fixture(params=["http", "tcp"])
def client(urls: dict[str, str], request: pytest.FixtureRequest) -> Iterator[Client]:
    """A client connected to an empty store."""
    with revstore.connect(urls[request.param]) as client:
        client.delete(prefix=b"")
        yield client


@pytest.mark.etcd
@pytest.mark.parametrize("transport", ["grpc", "grpcio"])
def test_against_etcd(tmp_path: Path, transport: str) -> None:
    """Maintenance, watches and authentication work with a real etcd."""
    if ETCD is None:
        pytest.skip(NO_ETCD)
    with (
        start_etcd(tmp_path / "etcd", bcrypt_cost=4) as etcd,
        revstore.connect(etcd.url, transport=transport) as client,
    ):
        client.put("same", "1")
        assert client.maintenance.status(etcd.url).version.startswith("3.")
        assert client.maintenance.healthy(etcd.url)
        assert len(client.cluster.members()) == 1
        assert sum(len(chunk) for chunk in client.maintenance.snapshot()) > 0
        client.auth.add_user("root", "r")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        with raises_api_error(errors.USER_EMPTY):
            client.get("same")
        with revstore.connect(
            etcd.url, user="root", password="r", transport=transport
        ) as root:
            with root.watch("same") as watcher:
                root.put("same", "2")
                assert get_value(watcher.next_event(20.0)) == b"2"
            root.auth.disable()


def test_large_responses_are_reassembled(client: Client) -> None:
    """Large revisions arrive intact, whether live or replayed from history."""
    value = b"x" * 30_000
    with client.watch(prefix="big/") as watcher:
        for number in range(0, 100, 20):
            client.put_many([(f"big/{n}", value) for n in range(number, number + 20)])
        start = client.revision - 4
        with client.watch(prefix="big/", start_revision=start) as history:
            events = [history.next_event(20.0) for _ in range(100)]
        live = [watcher.next_event(20.0) for _ in range(100)]
    assert events == live
    assert len({event.key for event in events if event}) == 100


def test_cluster_and_maintenance_calls(client: Client) -> None:
    """Status, health, members, alarms, hash, snapshot and defragmentation work."""
    (url,) = client.endpoints
    client.put("s", "1")
    status = client.maintenance.status(url)
    assert status.is_leader
    assert status.revision == client.revision
    assert client.maintenance.healthy(url)
    members = client.cluster.members()
    assert [member.id for member in members] == [status.member_id]
    assert client.maintenance.alarms() == ()
    first, second = client.hash_kv(), client.maintenance.hash_kv(0, url)
    assert first == second
    assert sum(len(chunk) for chunk in client.maintenance.snapshot()) > 0
    client.maintenance.defragment(url)


def test_unix_sockets_and_ipv6(tmp_path: Path) -> None:
    """Clients can connect to Unix sockets and IPv6 addresses."""
    path = tmp_path / "s"
    urls = f"unix://{path},http://[::1]:0,tcp://[::1]:0"
    with start_server("memory", tmp_path / "data", listen_client_urls=urls) as server:
        for number, url in enumerate(server.ready["addresses"]):
            with revstore.connect(url) as client:
                client.put("k", str(number))
                assert client.count() == 1


def test_users_and_permissions(tmp_path: Path) -> None:
    """Auth can be enabled on a connected client, and roles limit what users can do."""
    with (
        serve(tmp_path) as urls,
        revstore.connect(urls["http"], user="root", password="r") as root,
    ):
        root.auth.add_user("root", "r")
        root.auth.add_role("root")
        root.auth.grant_role("root", "root")
        root.auth.add_user("reader", "x")
        root.auth.add_role("readers")
        root.auth.grant_permission("readers", "read", prefix="pub/")
        root.auth.grant_role("reader", "readers")
        root.put("pub/1", "1")
        root.auth.enable()
        assert root.auth.status().enabled
        assert root.auth.users() == ("reader", "root")
        granted = root.auth.role_permissions("readers")
        assert granted == (revstore.client.Permission("READ", b"pub/", b"pub0"),)
        with revstore.connect(urls["tcp"], user="reader", password="x") as reader:
            assert get_value(reader.get("pub/1")) == b"1"
            with raises_api_error(errors.PERMISSION_DENIED):
                reader.put("pub/1", "2")
            with pytest.raises(revstore.WatchCanceled, match="permission denied"):
                reader.watch("secret")
            with reader.watch(prefix="pub/") as watcher:
                root.put("pub/2", "2")
                assert next(watcher).key == b"pub/2"
        with raises_api_error(errors.AUTH_FAILED):
            revstore.connect(urls["http"], user="reader", password="y")
        root.auth.disable()


@pytest.mark.parametrize("scheme", ["https", "tcps"])
def test_certificates(tmp_path: Path, scheme: str) -> None:
    """The client and server verify each other's certificates."""
    authority = Authority(tmp_path)
    authority.sign("server", "server", "IP:127.0.0.1")
    authority.sign("client", "someone")
    with start_server(
        "memory",
        tmp_path / "data",
        listen_client_urls=f"{scheme}://127.0.0.1:0",
        advertise_client_urls=f"{scheme}://127.0.0.1:0",
        cert_file=authority.path("server.crt"),
        key_file=authority.path("server.key"),
        trusted_ca_file=authority.path("ca.crt"),
        client_cert_auth=True,
    ) as server:
        ca, cert, key = map(authority.path, ("ca.crt", "client.crt", "client.key"))
        tls = ChannelTls(ca, cert, key)
        unverified = replace(tls, trusted_ca_file="", insecure_skip_verify=True)
        for valid in (tls, unverified):
            with revstore.connect(server.url, tls=valid) as client:
                client.put("k", "v")
                assert get_value(client.get("k")) == b"v"
        anonymous = ChannelTls(ca)
        for invalid in (ChannelTls(), replace(tls, server_name="other"), anonymous):
            with pytest.raises(Unavailable, match="no endpoint"):
                revstore.connect(server.url, tls=invalid, connect_timeout_s=1.0)
