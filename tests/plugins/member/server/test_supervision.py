"""The signs that a server gives of a failed start and of a hang."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import subprocess
from contextlib import suppress
from tempfile import TemporaryDirectory

import pytest

from revstore_member.server.supervisor import feed_watchdog
from tests.support.process import REVSTORE
from tests.support.server import ANY_PORT, start_server


@pytest.fixture
def supervisor(monkeypatch):
    """A socket in systemd's place, whose watchdog has a timeout of 40 ms."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    with TemporaryDirectory(dir="/tmp") as folder, listener:
        listener.bind(f"{folder}/notify")
        listener.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", f"{folder}/notify")
        monkeypatch.setenv("WATCHDOG_USEC", "40000")
        monkeypatch.delenv("WATCHDOG_PID", raising=False)
        yield listener


def received(supervisor):
    states = []
    with suppress(BlockingIOError):
        while True:
            states.append(supervisor.recv(100))
    return states


async def test_only_a_running_loop_feeds_the_watchdog(supervisor):
    """Nothing is sent while the loop is blocked, for five timeouts here."""
    with feed_watchdog():
        for _ in range(2):
            state = await asyncio.get_running_loop().sock_recv(supervisor, 100)
            assert state == b"WATCHDOG=1"
        received(supervisor)
        supervisor.settimeout(0.2)
        with pytest.raises(TimeoutError):
            supervisor.recv(100)


@pytest.mark.parametrize(
    ("name", "value", "count"),
    [
        ("WATCHDOG_PID", "{pid}", 1),
        ("WATCHDOG_PID", "{pid}0", 0),
        ("WATCHDOG_USEC", "0", 0),
        ("WATCHDOG_USEC", "soon", 0),
    ],
)
async def test_watchdog_settings(supervisor, monkeypatch, name, value, count):
    """A watchdog that is off, or watches another process, is not fed."""
    monkeypatch.setenv(name, value.format(pid=os.getpid()))
    with feed_watchdog():
        await asyncio.sleep(0)
    assert received(supervisor) == [b"WATCHDOG=1"] * count


@pytest.mark.slow
def test_supervised_server(tmp_path, supervisor):
    """A server reports to systemd, and SIGQUIT ends it with the stacks of its threads."""
    background_job = ["sh", "-c", 'trap "" QUIT; ulimit -c 0; exec "$@"', "-"]
    env = {"WATCHDOG_USEC": "3600000000"}
    server = start_server("memory", tmp_path / "data", env=env, prefix=background_job)
    with server:
        supervisor.settimeout(60)
        assert {supervisor.recv(100) for _ in range(2)} == {b"WATCHDOG=1", b"READY=1"}
        os.kill(server.pid, signal.SIGQUIT)
        assert server.wait() == -signal.SIGQUIT
    stacks = server.log_text.partition("most recent call first")[2]
    assert all(name in stacks for name in ("server.py", "log_sink.py", "signals.py"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("--listen-client-urls=http://127.0.0.1:{taken}", "in use"),
        ("--data-dir={folder}/log/data", "log/data"),
        ("--election-timeout=soon", "election-timeout"),
        ("--backend=missing", "missing"),
        ("--enable-log-rotation --log-rotation-config-json=a.json", "not a file"),
    ],
)
@pytest.mark.sample("*in use", "*election*")
def test_failed_start_is_logged(tmp_path, flag, reason):
    """The reason is the log's last line, and is still printed for whoever typed it."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        flag = flag.format(taken=taken.getsockname()[1], folder=tmp_path)
        command = [
            *(REVSTORE, "serve", f"--data-dir={tmp_path}/data"),
            *(f"--listen-client-urls={ANY_PORT}", f"--listen-peer-urls={ANY_PORT}"),
            *(f"--log-outputs={tmp_path}/log", *flag.split()),
        ]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    line = json.loads((tmp_path / "log").read_text().splitlines()[-1])
    assert line["level"] == "fatal"
    assert reason in line["error"]
    assert result.returncode != 0
    assert reason in result.stderr
