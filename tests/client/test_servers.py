"""Tests of the client against real revstore and etcd servers, over all transports."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

import revstore
import revstore.aio
import revstore.client
from revstore import errors
from revstore.client import ChannelTls
from revstore.errors import ApiError, Unavailable
from tests.support.etcd import ETCD, NO_ETCD, start_etcd
from tests.support.server import ServerProcess, start_server
from tests.transports.certificates import Authority

pytestmark = pytest.mark.slow

URLS = "http://127.0.0.1:0,tcp://127.0.0.1:0"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """Start a member that supports both transports."""
    folder = tmp_path_factory.mktemp("client")
    with start_server("memory", folder / "data", listen_client_urls=URLS) as started:
        yield started


@pytest.fixture(params=["http", "tcp"])
def url(server: ServerProcess, request: pytest.FixtureRequest) -> str:
    """Return the server's URL for one transport."""
    urls: list[str] = server.ready["addresses"]
    return next(url for url in urls if url.startswith(f"{request.param}://"))


@pytest.fixture
def client(url: str) -> Iterator[revstore.client.Client]:
    """Connect to the server and delete all keys."""
    with revstore.client.connect_sync(url) as started:
        started.delete(prefix=b"")
        yield started


@pytest.mark.etcd
@pytest.mark.parametrize("transport", ["grpc", "grpcio"])
def test_the_client_works_with_etcd(tmp_path: Path, transport: str) -> None:
    """Maintenance, watches and authentication work with a real etcd."""
    if ETCD is None:
        pytest.skip(NO_ETCD)
    with (
        start_etcd(tmp_path / "etcd") as etcd,
        revstore.client.connect_sync(etcd.url, transport=transport) as client,
    ):
        client.put("same", "1")
        assert client.maintenance.status(etcd.url).version.startswith("3.")
        assert client.maintenance.healthy(etcd.url)
        assert len(client.cluster.members()) == 1
        assert sum(len(chunk) for chunk in client.maintenance.snapshot()) > 0
        client.auth.add_user("root", "r")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        with pytest.raises(ApiError) as caught:
            client.get("same")
        assert caught.value == errors.USER_EMPTY
        with revstore.client.connect_sync(
            etcd.url, user="root", password="r", transport=transport
        ) as root:
            with root.watch("same") as watcher:
                root.put("same", "2")
                event = watcher.next_event(20.0)
                assert event is not None
                assert event.value == b"2"
            root.auth.disable()


def test_large_responses_are_reassembled(client: revstore.client.Client) -> None:
    """Revisions of several hundred kilobytes arrive completely, from the history and
    live."""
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


def test_cluster_and_maintenance_calls(
    client: revstore.client.Client, url: str
) -> None:
    """Status, health, members, alarms, hash, snapshot and defragmentation work."""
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
            with revstore.client.connect_sync(url) as client:
                client.put("k", str(number))
                assert client.count() == 1


def test_users_and_permissions(tmp_path: Path) -> None:
    """Authentication can be enabled while a client is connected, and users have only
    the permissions of their roles."""
    with start_server("memory", tmp_path / "data", listen_client_urls=URLS) as server:
        url = server.ready["addresses"][0]
        with revstore.client.connect_sync(url, user="root", password="r") as root:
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
            assert [(each.kind, each.key, each.end) for each in granted] == [
                ("READ", b"pub/", b"pub0")
            ]
            with revstore.client.connect_sync(
                server.ready["addresses"][1], user="reader", password="x"
            ) as reader:
                pair = reader.get("pub/1")
                assert pair is not None
                assert pair.value == b"1"
                with pytest.raises(ApiError) as caught:
                    reader.put("pub/1", "2")
                assert caught.value == errors.PERMISSION_DENIED
                with pytest.raises(revstore.WatchCanceled, match="permission denied"):
                    reader.watch("secret")
                with reader.watch(prefix="pub/") as watcher:
                    root.put("pub/2", "2")
                    event = watcher.next_event(20.0)
                    assert event is not None
                    assert event.key == b"pub/2"
            with pytest.raises(ApiError) as caught:
                revstore.client.connect_sync(url, user="reader", password="y")
            assert caught.value == errors.AUTH_FAILED
            root.auth.disable()


@pytest.mark.parametrize("scheme", ["https", "tcps"])
def test_certificates(tmp_path: Path, scheme: str) -> None:
    """Client and server verify each other's certificates; without a valid one,
    connecting fails."""
    folder = tmp_path / "certificates"
    folder.mkdir()
    authority = Authority(folder)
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
        tls = ChannelTls(
            authority.path("ca.crt"),
            authority.path("client.crt"),
            authority.path("client.key"),
        )
        with revstore.client.connect_sync(server.url, tls=tls) as client:
            client.put("k", "v")
            pair = client.get("k")
            assert pair is not None
            assert pair.value == b"v"
        for trust in ChannelTls(), msgspec.structs.replace(tls, server_name="other"):
            with pytest.raises(Unavailable, match=r"certificate|verify|no endpoint"):
                revstore.client.connect_sync(
                    server.url, tls=trust, connect_timeout_s=1.0
                )
        unverified = msgspec.structs.replace(
            tls, trusted_ca_file="", insecure_skip_verify=True
        )
        with revstore.client.connect_sync(server.url, tls=unverified) as client:
            assert client.count() == 1
        without_certificate = ChannelTls(authority.path("ca.crt"))
        with pytest.raises(Unavailable, match="no endpoint"):
            revstore.client.connect_sync(
                server.url, tls=without_certificate, connect_timeout_s=1.0
            )
