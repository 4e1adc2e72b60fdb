"""``revstore ctl`` against a real server, including comparisons with etcdctl."""

from __future__ import annotations

import io
import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli import Cli
from tests.support.etcdctl import ENV, ETCDCTL, NO_ETCDCTL
from tests.support.process import REVSTORE
from tests.support.server import ServerProcess, start_server

pytestmark = pytest.mark.slow

URLS = "http://127.0.0.1:0,tcp://127.0.0.1:0"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """Start a member that supports both transports."""
    directory = tmp_path_factory.mktemp("ctl")
    with start_server("memory", directory / "data", listen_client_urls=URLS) as running:
        yield running


@pytest.fixture(params=["http", "tcp"])
def url(server: ServerProcess, request: pytest.FixtureRequest) -> str:
    """The server's URL for each transport."""
    urls: list[str] = server.ready["addresses"]
    return next(url for url in urls if url.startswith(request.param))


@pytest.fixture
def ctl(cli: Cli, url: str) -> Cli:
    """A runner for ``ctl`` commands, starting from an empty keyspace."""
    cli.ctl(url).out("del '' --prefix")
    return cli.ctl(url)


def test_keys(ctl: Cli) -> None:
    """``put``, ``get`` and ``del`` work with all flags."""
    assert ctl.out("put a 1") == "OK\n"
    assert ctl.out("put a 2 --prev-kv") == "OK\na\n1\n"
    ctl.out("put b x")
    assert ctl.out("get a") == "a\n2\n"
    assert ctl.out("get a b") == "a\n2\n"
    assert ctl.out("get '' --prefix") == "a\n2\nb\nx\n"
    assert ctl.out("get b --from-key --keys-only") == "b\n"
    assert ctl.out("get '' --prefix --order=descend --limit=1") == "b\nx\n"
    assert ctl.out("get a --print-value-only --consistency=s") == "2\n"
    assert ctl.out("get '' --prefix --count-only") == "2\n"
    assert ctl.out("get nothing") == ""
    document = ctl.json("get a")
    first = document["pairs"][0]
    assert (first["key"], first["value"], first["version"]) == ("a", "2", 2)
    assert ctl.out(f"get a --rev={first['create_revision']}") == "a\n1\n"
    assert ctl.out("get a -w table").split()[:2] == ["KEY", "VALUE"]
    assert ctl.out("del a --prev-kv") == "1\na\n2\n"
    assert ctl.json("del '' --prefix")["deleted"] == 1


def test_values_from_standard_input(ctl: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    """``put`` without a value reads it from standard input, which may be binary."""
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"raw\xff\n")))
    ctl.out("put bin")
    assert ctl.json("get bin")["pairs"][0]["value_base64"] == "cmF3/wo="


def test_transactions(ctl: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    """Transactions are read from standard input, and both branches work."""
    text = 'version("t") = "0"\n\nput t 1\nget t\n\nget t\n'
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert ctl.out("txn") == "SUCCESS\n\nOK\n\nt\n1\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    document = ctl.json("txn")
    assert not document["succeeded"]
    assert document["responses"][0]["pairs"][0]["value"] == "1"


def test_watch(ctl: Cli) -> None:
    """Events are printed as text or as one JSON document per line."""
    first = ctl.json("put w 1")["revision"]
    ctl.out("put w 2")
    ctl.out("del w")
    watch = f"watch w --rev={first} --events=3 --prev-kv"
    text = "PUT\nw\n1\nPUT\nw\n1\nw\n2\nDELETE\nw\n2\nw\n\n"
    assert ctl.out(watch) == text
    lines = ctl.out(f"{watch} -w json").splitlines()
    events = [json.loads(line) for line in lines]
    assert [event["type"] for event in events] == ["put", "put", "delete"]
    assert [event["revision"] for event in events] == [first, first + 1, first + 2]
    assert events[2]["prev"]["value"] == "2"


def test_compaction(ctl: Cli) -> None:
    """Reading a compacted revision fails with a hint."""
    ctl.out("put c 1")
    last = ctl.json("put c 2")["revision"]
    assert str(last) in ctl.out(f"compaction {last} --physical")
    assert ctl.error(f"get c --rev={last - 1}").splitlines() == [
        "error: etcdserver: mvcc: required revision has been compacted",
        "hint: use a newer revision; older ones were compacted",
    ]
    assert f"start at revision {last} or later" in ctl.error(
        f"watch c --rev={last - 1}"
    )


def test_leases(ctl: Cli) -> None:
    """All lease commands work, and a revoked lease is reported with a hint."""
    assert ctl.json("lease grant 60 --id=abc") == {"id": "abc", "ttl": 60}
    ctl.out("put held 1 --lease=abc")
    info = ctl.json("lease timetolive abc --keys")
    assert (info["granted_ttl"], info["keys"]) == (60, ["held"])
    assert "abc" in ctl.json("lease list")["leases"]
    assert ctl.json("lease keep-alive abc --once")["ttl"] == 60
    ctl.out("lease revoke abc")
    assert ctl.out("get held") == ""
    assert "hint: the lease expired or was revoked" in ctl.error("lease revoke abc")
    expired = "lease 0000000000000abc already expired\n"
    assert ctl.out("lease timetolive abc", code=1) == expired


def test_endpoints(ctl: Cli, url: str) -> None:
    """Live endpoints report status, health and hash; dead ones report an error."""
    table = ctl.out("endpoint status").splitlines()
    assert table[0].split()[:3] == ["ENDPOINT", "ID", "VERSION"]
    assert " leader " in table[1]
    assert ctl.json("endpoint health")[0]["healthy"]
    assert ctl.json("endpoint hashkv")[0]["hash"] > 0
    both = ctl.ctl(f"{url},http://127.0.0.1:1")
    up, down = both.json("endpoint status", code=1)
    assert up["is_leader"]
    assert down["error"]
    _, *rows = both.out("endpoint health", code=1).splitlines()
    assert [row.split()[1] for row in rows] == ["healthy", "unhealthy"]
    code, _, err = both.run("endpoint hashkv")
    assert code == 1
    assert err.startswith("error: http://127.0.0.1:1: ")


def test_members_and_maintenance(ctl: Cli, url: str, tmp_path: Path) -> None:
    """The commands for members, alarms, defragmentation and snapshots work."""
    (member,) = ctl.json("member list")
    assert member["name"] == "default"
    assert ctl.out("alarm list") == ctl.out("alarm disarm") == ""
    assert url in ctl.out("defrag")
    file = tmp_path / "data.snap"
    saved = ctl.json(f"snapshot save {file}")
    assert saved == {"file": str(file), "bytes": file.stat().st_size}
    assert [path.name for path in tmp_path.iterdir()] == ["data.snap"]
    both = ctl.ctl(f"{url},http://127.0.0.1:1")
    assert "use one endpoint" in both.error(f"snapshot save {file}", code=2)
    assert "hint: the target must be another voter" in ctl.error("move-leader 1")


@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("user add carol", "--new-user-password"),
        ("user passwd carol", "--new-password"),
        ("get key --user carol", "--password"),
    ],
)
def test_password_prompt_in_a_script(server, line, flag):
    """Without a terminal or input, the error names the flag to use."""
    result = subprocess.run(
        [REVSTORE, "ctl", *line.split(), "--endpoints", server.url],
        input="",
        capture_output=True,
        text=True,
        start_new_session=True,
    )
    assert result.returncode != 0
    assert result.stderr.endswith(f"in a script, pass {flag}\n")


def test_users(tmp_path: Path, cli: Cli) -> None:
    """The commands for users and roles work, and authentication errors have hints."""
    with start_server("memory", tmp_path / "data") as server:
        ctl = cli.ctl(server.url)
        ctl.out("user add root:r")
        ctl.out("role add root")
        ctl.out("user grant-role root root")
        ctl.out("user add u --new-user-password=p")
        ctl.out("role add readers")
        ctl.out("role grant-permission readers read pub/ --prefix")
        ctl.out("user grant-role u readers")
        assert "Authentication Enabled" in ctl.out("auth enable")
        assert "set --user" in ctl.error("put pub/1 1")
        assert "grant the permission" in ctl.error("put pub/1 1 --user=u:p")
        assert "check the user name and password" in ctl.error(
            "get pub/1 --user=u:wrong"
        )
        ctl.out("put pub/1 1 --user=root:r")
        assert ctl.out("get pub/1 --user=u --password=p") == "pub/1\n1\n"
        assert ctl.json("user get u --user=root:r")["roles"] == ["readers"]
        assert ctl.out("user list --user=root:r") == "root\nu\n"
        role = ctl.json("role get readers --user=root:r")
        assert role["permissions"] == [{"kind": "READ", "key": "pub/", "end": "pub0"}]
        assert ctl.json("auth status --user=root:r")["enabled"]
        assert ctl.out("endpoint health --user=u:p").count("healthy") == 1
        ctl.out("auth disable --user=root:r")


@pytest.mark.etcd
@pytest.mark.parametrize(
    "arguments",
    [
        "put k v",
        "put k w --prev-kv",
        "get k",
        "get '' --prefix",
        "get k --print-value-only",
        "get none",
        "lease revoke 1",
        "alarm list",
        "user list",
        "role list",
        "del k",
    ],
)
def test_output_matches_etcdctl(
    server: ServerProcess, cli: Cli, arguments: str
) -> None:
    """Each command prints what etcdctl prints, and succeeds or fails as it does."""
    if ETCDCTL is None:
        pytest.skip(NO_ETCDCTL)
    ctl = cli.ctl(server.url)
    ctl.out("put k v")
    code, ours, _ = ctl.run(arguments)
    ctl.out("put k v")
    flags = [f"--endpoints={server.url}", "--command-timeout=15s"]
    command = [ETCDCTL, *flags, *shlex.split(arguments)]
    result = subprocess.run(command, env=ENV, capture_output=True, text=True)
    assert (code == 0) == (result.returncode == 0), result.stderr
    assert ours == result.stdout
