"""A client that uses TLS never connects to a URL without it."""

import select
import socket

import pytest

import revstore
import revstore.aio
from revstore.client import ChannelTls
from revstore.client.raw import preferred_urls
from revstore.errors import UsageError
from revstore_library.client.values import Member
from tests.support.cli import cli
from tests.support.console import open_api
from tests.support.server import start_server
from tests.support.tls.certificates import make_identity

__all__ = ["cli"]


@pytest.mark.parametrize(
    ("current", "advertised", "expected"),
    [
        ("https", "http", ""),
        ("https", "http tcp unix", ""),
        ("https", "http tcps", "tcps"),
        ("tcps unixs", "http https", "https"),
        ("https", "tcps https", "https"),
        ("http https", "tcp", "tcp"),
        ("http", "https", "https"),
    ],
)
def test_learned_urls(current, advertised, expected):
    """A member's plain URLs count only if the client already uses a plain one."""

    def urls(schemes):
        return tuple(f"{scheme}://host:1" for scheme in schemes.split())

    member = Member(1, "a", (), urls(advertised))
    assert preferred_urls([member], urls(current)) == urls(expected)


@pytest.mark.parametrize(
    "endpoints",
    ["http://127.0.0.1:1", "tcp://127.0.0.1:1", "127.0.0.1:1,http://127.0.0.1:1"],
)
async def test_plain_endpoint_is_refused(endpoints):
    """TLS settings beside a plain endpoint are an error before anything is sent."""
    with pytest.raises(UsageError, match="without TLS"):
        await revstore.aio.connect(endpoints, tls=ChannelTls(), wait=False)


@pytest.fixture(scope="module")
def half_secured(tmp_path_factory):
    """A server with https that advertises an http URL, and the listener at that URL."""
    folder = tmp_path_factory.mktemp("tls")
    authority = make_identity(folder, ca=True)
    cert, key = authority.issue("127.0.0.1").pair
    with socket.create_server(("127.0.0.1", 0)) as plain:
        flags = {
            "listen_client_urls": "https://127.0.0.1:0,tcps://127.0.0.1:0",
            "advertise_client_urls": f"http://127.0.0.1:{plain.getsockname()[1]}",
        }
        with start_server(
            "memory", folder / "data", cert_file=cert, key_file=key, **flags
        ) as server:
            yield server.ready["addresses"], authority.crt, plain


@pytest.fixture
def secure(half_secured):
    """The server's URLs and CA; the test fails if anything connects to the http URL."""
    urls, ca, plain = half_secured
    yield sorted(urls), ca
    assert not select.select([plain], [], [], 0)[0]


@pytest.mark.slow
async def test_library_keeps_its_endpoints(secure):
    """Both clients go on with TLS after they have read the member list."""
    (url, _), ca = secure
    with revstore.connect(url, tls=ChannelTls(ca)) as client:
        assert client.sync_endpoints() == (url,)
        client.put("key", "value")
    async with revstore.aio.connect(url, tls=ChannelTls(ca)) as client:
        assert await client.sync_endpoints() == (url,)
        (member,) = await client.cluster.members()
        with pytest.raises(UsageError, match="without TLS"):
            client.use_endpoints(member.client_urls)
        await client.put("key", "value")


@pytest.mark.slow
def test_ctl_names_a_leftover_variable(cli, monkeypatch):
    """The user gave no TLS flag, so the error says where else the settings come from."""
    monkeypatch.setenv("ETCDCTL_CACERT", "ca.crt")
    assert "ETCDCTL_CACERT" in cli.ctl("http://127.0.0.1:1").error("get key", 2)


@pytest.mark.slow
def test_ctl_names_the_member(cli, secure):
    """--cluster fails instead of skipping it; other commands use the given endpoint."""
    (url, _), ca = secure
    ctl = cli.ctl(f"{url} --cacert {ca}")
    for command in ("endpoint status", "endpoint health", "endpoint hashkv", "defrag"):
        assert "no client URL with TLS" in ctl.error(f"{command} --cluster", 2)
    with revstore.connect(url, tls=ChannelTls(ca)) as client:
        leader = client.maintenance.status().leader
    ctl.out(f"move-leader {leader:x}")


@pytest.mark.slow
async def test_console_scrapes_no_plain_url(secure):
    """It does without metrics if they are only served in plain text."""
    (_, url), ca = secure
    async with open_api(url, cacert=ca, command_timeout=2) as api:
        await api.cluster(lambda view: view["members"])


@pytest.mark.slow
def test_empty_password_is_not_sent(cli, secure):
    """The client refuses it by itself, because etcd and older releases accept it."""
    (url, _), ca = secure
    ctl = cli.ctl(f"{url} --cacert {ca}")
    for command in ("add u:", "add u --new-user-password=", "passwd u --new-password="):
        assert "the password is empty" in ctl.error(f"user {command}", 2)
    ctl.out("user add u --no-password")
