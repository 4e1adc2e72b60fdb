"""``revstore ctl`` beside the real etcdctl: output formats, locks and elections."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from revstore.cli.main import main
from revstore.common.quantities import format_decimal_size
from tests.support.etcd import needs_tools, tool
from tests.support.process import wait_for
from tests.support.server import start_server

pytestmark = pytest.mark.slow
ETCDCTL = tool("etcdctl")
REVSTORE = [sys.executable, "-m", "revstore", "ctl"]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    directory = tmp_path_factory.mktemp("etcdctl") / "data"
    with start_server("lmdb", directory) as server:
        yield server.ready["addresses"][0]


def etcdctl(url, line, data=None):
    command = [ETCDCTL, f"--endpoints={url}", "--command-timeout=60s"]
    command += ["--dial-timeout=60s", *shlex.split(line)]
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


@pytest.fixture
def ours(url, capsysbinary):
    def run(line, code=0):
        flags = [f"--endpoints={url}", "--command-timeout=60s", "-w", "simple"]
        assert main(["ctl", *flags, *shlex.split(line)]) == code
        return capsysbinary.readouterr().out

    return run


@contextmanager
def background(program, url, *arguments):
    command = [*program, f"--endpoints={url}", "--dial-timeout=60s", *arguments]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def read_pair(process):
    return process.stdout.readline().strip(), process.stdout.readline().strip()


@needs_tools
def test_reads_print_the_same_bytes(url, ours):
    """Every sort order and output option matches etcdctl, for binary values too."""
    for key, value in zip(
        "cabdab", (b"3", b"x", b"y", b"\xff\x1b[0m", b"9", b"1"), strict=True
    ):
        etcdctl(url, f"put s/{key}", value)
    lines = [
        f"get s/ --prefix --sort-by={target} {flags}"
        for target in ("KEY", "CREATE", "modify", "VALUE", "VERSION")
        for flags in ("", "--order=DESCEND --limit=3", "--keys-only", "--hex")
    ]
    lines += ["get s/d --print-value-only", "get s/a s/c --hex --keys-only"]
    ours("role add r")
    for grant in ("read a", "readwrite p --prefix", "write x --from-key", "write c e"):
        ours(f"role grant-permission r {grant}")
    ours("user add u --no-password")
    lines += [
        "role get r",
        "user get u",
        "member list",
        "endpoint hashkv",
        "alarm list",
    ]
    for line in lines:
        assert ours(line) == etcdctl(url, line), line


@needs_tools
def test_reports_have_the_same_shape(url, ours):
    """Output that has times, sizes or new IDs differs from etcdctl's only in those."""

    def shape(text):
        # Members are listed by ID, and a new member's ID is random.
        text = re.sub(rb'(new=[^,"]+),([^"]+)', rb"\2,\1", text)
        return re.sub(
            rb" *\b[0-9a-f]{10,16}\b|[\d.]+(\xc2\xb5s|ms|s| k?B)?", b"#", text
        )

    def session(run, port):
        # An ID is derived from the URL and the second, and cannot be used twice.
        added = run(f"member add new --learner --peer-urls=http://127.0.0.1:{port}")
        member_id = added.split()[1].decode()
        run("role grant-permission shape read p --prefix")
        lines = (
            f"member update {member_id} --peer-urls=http://127.0.0.1:2",
            f"member remove {member_id}",
            "role revoke-permission shape p --prefix",
            "endpoint health",
            "defrag",
            "endpoint status",
        )
        return [shape(text) for text in (added, *map(run, lines))]

    ours("role add shape")
    assert session(ours, 1) == session(lambda line: etcdctl(url, line), 3)


def test_sizes_round_as_in_etcdctl():
    """Sizes have one decimal below ten, and none above."""
    sizes = [format_decimal_size(count) for count in (0, 999, 20480, 9949, 2**31)]
    assert sizes == ["0 B", "999 B", "20 kB", "9.9 kB", "2.1 GB"]


@needs_tools
def test_snapshot_status(ours, tmp_path):
    """The figures are etcdutl's, and a damaged file is rejected."""
    file = tmp_path / "backup.db"
    for line in ("put kept 1", "put gone 1", "del gone", f"snapshot save {file}"):
        ours(line)
    status = [tool("etcdutl"), "snapshot", "status", file]
    assert ours(f"snapshot status {file}") == subprocess.check_output(status)
    expected = json.loads(subprocess.check_output([*status, "-w", "json"]))
    assert json.loads(ours(f"snapshot status {file} -w json")) == expected
    file.write_bytes(file.read_bytes().replace(b"kept", b"lost"))
    assert ours(f"snapshot status {file}", code=1) == b""


def test_lock_runs_a_command(ours, tmp_path):
    """The command gets the lock's key, its exit code is kept, and the lock is freed."""
    script = f"echo $ETCD_LOCK_KEY $ETCD_LOCK_REV > {tmp_path}/seen; exit 3"
    ours(f"lock job --ttl 1m -- sh -c '{script}'", code=3)
    assert re.fullmatch(r"job/[0-9a-f]+ \d+\n", (tmp_path / "seen").read_text())
    ours("lock job no-such-program", code=127)
    assert ours("get job/ --prefix") == b""


def test_lost_lock_stops_the_command(url, ours):
    """A command does not outlive its lock."""
    script = "echo $ETCD_LOCK_KEY; exec cat"
    with background(REVSTORE, url, "lock", "lost", "--", "sh", "-c", script) as holder:
        ours(f"del {holder.stdout.readline().strip()}")
        assert holder.wait() == 1
        assert holder.stdout.read() == ""  # The command has closed the pipe too.
        assert "lost lost: its lease expired or its key" in holder.stderr.read()


def test_lock_lost_just_before_the_command_ends(url, ours, monkeypatch):
    """The exit code is 1, even if the command ends before the watch reports the loss."""
    watch = "revstore_commands.ctl.commands.concurrency._Holder._fail_when_lost"
    monkeypatch.setattr(watch, lambda *_: asyncio.Event().wait())
    delete = shlex.join([*REVSTORE, f"--endpoints={url}", "--dial-timeout=60s", "del"])
    ours(f"lock late -- sh -c {shlex.quote(f'{delete} $ETCD_LOCK_KEY; true')}", code=1)


def test_signals_reach_the_command_before_the_release(url, ours):
    """After SIGTERM, the lock is held until the command has finished."""
    script = "trap 'echo stopping; read x; exit 5' TERM; echo started; read x"
    with background(REVSTORE, url, "lock", "term", "--", "sh", "-c", script) as holder:
        assert holder.stdout.readline() == "started\n"
        holder.terminate()
        assert holder.stdout.readline() == "stopping\n"
        assert ours("get term/ --prefix --count-only") == b"1\n"
        holder.stdin.close()
        assert holder.wait() == 5
    assert ours("get term/ --prefix") == b""


@needs_tools
def test_election_with_etcdctl(url, ours):
    """Leadership passes from etcdctl to revstore, and an observer sees both."""
    with background([ETCDCTL], url, "elect", "e", "first") as first:
        leader = read_pair(first)
        with (
            background(REVSTORE, url, "elect", "-l", "e") as observer,
            background(REVSTORE, url, "elect", "e", "second") as second,
        ):
            assert read_pair(observer) == leader
            wait_for(lambda: b"second" in ours("get e/ --prefix"), "a campaign")
            first.send_signal(signal.SIGINT)
            leader = read_pair(second)
            assert leader[1] == "second"
            assert read_pair(observer) == leader
            for process in (second, observer):
                process.terminate()
                assert process.wait() == 0
    assert ours("get e/ --prefix") == b""


def test_an_observer_ignores_a_nested_election(url):
    """The nested election's leader is the older one."""
    with background(REVSTORE, url, "elect", "n/shard", "inner") as inner:
        read_pair(inner)
        with (
            background(REVSTORE, url, "elect", "n", "outer") as outer,
            background(REVSTORE, url, "elect", "-l", "n") as observer,
        ):
            assert read_pair(observer) == read_pair(outer)
