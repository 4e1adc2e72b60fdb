"""Tests for ``revstore demo``."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import psutil
import pytest

import revstore
from revstore.cli.main import main
from tests.support.cluster import free_host
from tests.support.process import REVSTORE, LoggingProcess, wait_for


def count_servers(data_dir: Path) -> int:
    """Count the server processes whose data is under ``data_dir``."""
    commands = (process.info["cmdline"] for process in psutil.process_iter(["cmdline"]))
    return sum(f"--data-dir={data_dir}/" in str(command) for command in commands)


@pytest.mark.slow
def test_demo_runs_until_ctrl_c(tmp_path: Path) -> None:
    """The demo avoids a used port, shows the leader, and stops all its processes."""
    data_dir = tmp_path / "data"
    host = free_host()
    command = [
        *(REVSTORE, "demo", f"--host={host}", f"--data-dir={data_dir}"),
        "--backends=lmdb,rocksdb,memory",
    ]
    with (
        socket.create_server((host, 2380)),
        LoggingProcess(command, tmp_path / "demo.log", None) as demo,
    ):
        demo.spawn()
        demo.wait_for_log(lambda text: "is the leader" in text or None)
        assert count_servers(data_dir) == 3
        assert f"http://{host}:2479" in demo.log_text
        os.kill(demo.pid, signal.SIGINT)
        assert demo.wait() == 0
        assert "all members have stopped" in demo.log_text
        assert count_servers(data_dir) == 0


@pytest.mark.slow
def test_closing_the_terminal_stops_the_members(tmp_path: Path) -> None:
    """They have sessions of their own, so the hangup reaches only the demo."""
    data_dir = tmp_path / "data"
    command = [REVSTORE, "demo", f"--host={free_host()}", f"--data-dir={data_dir}"]
    command += ["--backends=lmdb", "--no-samples", "--no-console"]
    # The tests themselves may run under nohup.
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    with LoggingProcess(command, tmp_path / "demo.log", None) as demo:
        demo.spawn()
        signal.signal(signal.SIGHUP, previous)
        demo.wait_for_log(lambda text: "is the leader" in text or None)
        os.kill(demo.pid, signal.SIGHUP)
        assert (demo.wait(), count_servers(data_dir)) == (0, 0)


@pytest.mark.slow
def test_member_is_stopped_and_brought_back(tmp_path: Path) -> None:
    """The printed process IDs stop a member; Enter and the printed signal restart it."""
    host, log = free_host(), tmp_path / "demo.log"
    command = [REVSTORE, "demo", f"--host={host}", f"--data-dir={tmp_path / 'data'}"]
    command += ["--backends=lmdb", "--no-samples", "--no-console"]

    def printed(pattern, number=0):
        found = wait_for(lambda: re.findall(pattern, log.read_text())[number:], pattern)
        return found[0]

    with (
        log.open("wb") as file,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=file, bufsize=0
        ) as demo,
    ):
        try:
            url = printed(r"ETCDCTL_ENDPOINTS=(\S+)\n")
            with revstore.connect(url, timeout_s=60) as client:
                client.put("key", "kept")
            os.kill(int(printed(r"kill (\d+) ")), signal.SIGKILL)
            printed("to start m1 again")
            demo.stdin.write(b"\n")
            printed("m1 is back")
            os.kill(int(printed(r"again, with pid (\d+)\n")), signal.SIGTERM)
            os.kill(
                int(printed(r"m1 again, run: kill -USR1 (\d+)\n", 1)), signal.SIGUSR1
            )
            printed("m1 is back", 1)
            with revstore.connect(url, timeout_s=60) as client:
                assert client.get("key").value == b"kept"
        finally:
            demo.terminate()
    assert (demo.returncode, count_servers(tmp_path / "data")) == (0, 0)


@pytest.mark.parametrize("flags", [["--backends=nope"], ["--peer-transport=nope"]])
def test_demo_rejects_unknown_plugins(
    flags: list[str], capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """An unknown plugin is rejected before any process starts."""
    assert main(["demo", f"--data-dir={tmp_path}", *flags]) == 1
    assert "nope" in capsys.readouterr().err
