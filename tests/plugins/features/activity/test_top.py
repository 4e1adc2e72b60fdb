"""``revstore ctl top``, and the slow-request log of real servers."""

import asyncio
import json
import os
import pty
import subprocess
from contextlib import aclosing, suppress
from io import StringIO

import httpx
import pytest
from rich.cells import cell_len
from rich.console import Console

import revstore
from revstore import aio
from revstore_commands.ctl.commands.activity_view import ReportView
from revstore_commands.ctl.queries.activity import (
    LaggingWatcher,
    Load,
    MemberState,
    Report,
    Row,
    watch_activity,
)
from tests.support.cluster import Cluster
from tests.support.etcd import needs_etcd, start_etcd
from tests.support.process import REVSTORE, wait_for

MARKUP = "[/red][link=x]:smile:"


@pytest.mark.parametrize(("width", "height"), [(80, 24), (60, 12), (200, 60)])
def test_layout(width, height):
    """The view fits the screen, keeps every table, and shows markup as text."""
    load = {"calls": 123_456, "seconds": 50, "response_bytes": 10**9}
    client = {"user": "system:" + "u" * 40, "address": "192.168.100.100:54321"}
    labels = ["[/b]", MARKUP, "\u9375" * 200 + "end", *map(str, range(20))]
    rows = [Row(label=label, method="Put", **load, **client) for label in labels]
    watcher = LaggingWatcher(
        label="w",
        key="w",
        range_end="",
        **client,
        state="not reading",
        revisions_behind=7,
        watchers=1,
    )
    report = Report(
        total=Load(**load),
        methods=rows,
        prefixes=rows,
        keys=rows,
        clients=rows,
        watchers=[watcher],
        members=[MemberState(name="[/b]", id="1", endpoint="", error=MARKUP)],
    )
    console = Console(file=StringIO(), width=width, height=height)
    console.print(ReportView(report, fits_screen=True))
    text = console.file.getvalue()
    assert len(text.splitlines()) <= height
    assert max(map(cell_len, text.splitlines())) <= width
    for part in ("Put [/b]", MARKUP, "54321", "not reading", "123k", "1.0 GB"):
        assert part in text


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """Two members for which every call is slow."""
    path, flags = (
        tmp_path_factory.mktemp("top"),
        ["--warning-unary-request-duration=1ns"],
    )
    with Cluster(path, ["memory"] * 2, [*flags, "--election-timeout=1000"]) as cluster:
        for member in cluster.members.values():
            advertise = f"--advertise-client-urls={member.client_url}"
            member.command = cluster.command(member, advertise)
        cluster.start()
        yield list(cluster.members.values())


def viewers(server):
    page = httpx.get(f"{server.url}/metrics", trust_env=False, timeout=60).text
    return float(page.partition("\nrevstore_activity_viewers ")[2].split()[0])


@pytest.mark.slow
def test_every_transport_names_its_client(servers):
    """Calls over gRPC, TCP and the JSON gateway are logged with their address."""
    server = servers[0]
    for key, url in (("grpc", server.url), ("tcp", server.tcp_url)):
        with revstore.connect(url, timeout_s=60) as client:
            client.get(key)
    options = {"json": {"key": "anNvbg=="}, "trust_env": False, "timeout": 60}
    httpx.post(f"{server.url}/v3/kv/range", **options).raise_for_status()

    def remotes():
        lines = map(json.loads, server.log_text.rpartition("\n")[0].splitlines())
        found = {line.get("key"): line.get("remote") for line in lines}
        return "json" in found and [found[key] for key in ("grpc", "tcp", "json")]

    for remote in wait_for(remotes, "the log lines"):
        assert remote.startswith("127.")


@pytest.mark.slow
def test_members_are_merged(servers):
    """One endpoint leads to all members, and two URLs of a member count once."""

    async def run():
        endpoints = [servers[0].url, servers[0].tcp_url]
        async with (
            aio.connect(endpoints, timeout_s=60) as viewer,
            aio.connect(servers[1].url, timeout_s=60) as other,
            aclosing(watch_activity(viewer, interval_s=0.1)) as reports,
        ):
            async for report in reports:
                if report.keys and not any(member.error for member in report.members):
                    assert viewer.endpoints == tuple(endpoints)
                    return report
                await other.get(b"/other/\x1b")
        return None

    report = asyncio.run(run())
    assert [member.name for member in report.members] == ["a", "b"]
    assert [row.label for row in report.keys] == ["/other/\\x1b"]
    wait_for(lambda: not any(map(viewers, servers)), "the sampling to stop")


@pytest.mark.slow
def test_a_secure_viewer_polls_no_plain_url(servers, monkeypatch):
    """Root's token must not leave TLS because a member advertises another scheme."""
    secure = servers[0].tcp_url
    monkeypatch.setattr(
        "revstore_library.client.endpoints._has_tls", lambda url: url == secure
    )

    async def run():
        async with (
            aio.connect(secure, timeout_s=60) as viewer,
            aclosing(watch_activity(viewer, interval_s=0.1)) as reports,
        ):
            return await anext(reports)

    assert "has no TLS" in asyncio.run(run()).members[1].error


@pytest.mark.slow
def test_pipes(servers, cli):
    """Without a terminal, the command prints its reports and ends."""
    ctl = cli.ctl(servers[0].url)
    ctl.run(f"get {MARKUP}")
    text = ctl.out("top --interval 100ms --limit 40 --no-cluster")
    assert f"Range {MARKUP}" in text
    assert text.count("1/1 members") == 1
    lines = ctl.out("top --interval 100ms --count 2 -w json").splitlines()
    assert [len(json.loads(line)["members"]) for line in lines] == [2, 2]
    assert "interval" in ctl.error("top --interval 1h", 2)


@pytest.mark.slow
def test_live_view(servers):
    """On a terminal the view refreshes until q is pressed, then restores the screen."""
    ours, theirs = pty.openpty()
    command = [
        REVSTORE,
        "ctl",
        "top",
        "--interval=100ms",
        "--endpoints",
        servers[0].url,
    ]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    with (
        open(ours, "r+b", buffering=0) as terminal,
        subprocess.Popen(
            command, env={**os.environ, "TERM": "xterm"}, **streams
        ) as top,
    ):
        os.close(theirs)
        output = b""
        while output.count(b"members") < 2:
            output += terminal.read(65536)
        terminal.write(b"q")
        with suppress(OSError):  # Linux reports the end as an error.
            while chunk := terminal.read(65536):
                output += chunk
    assert top.returncode == 0
    assert b"members" in output.partition(b"\x1b[?1049l")[2]


@pytest.mark.slow
@pytest.mark.etcd
@needs_etcd
def test_etcd(tmp_path, cli):
    """Against etcd, the command says why it cannot work."""
    with start_etcd(
        tmp_path / "etcd", heartbeat_interval=10, election_timeout=100
    ) as etcd:
        assert "it is etcd" in cli.ctl(etcd.url).error("top")
