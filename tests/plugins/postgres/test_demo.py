"""``revstore demo --consensus postgres`` brings its own database."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import psutil
import pytest

import revstore
from revstore.cli.main import main
from revstore_postgres import temporary
from tests.support.cluster import free_host
from tests.support.process import REVSTORE, LoggingProcess


@pytest.mark.slow
@pytest.mark.usefixtures("long_only", "database")
def test_demo(tmp_path: Path) -> None:
    """The demo serves requests, keeps its password off command lines, and cleans up."""
    host = free_host()
    command = [REVSTORE, "demo", "--consensus=postgres", f"--host={host}"]
    with LoggingProcess([*command, "--backends=lmdb"], tmp_path / "log", None) as demo:
        demo.spawn()
        try:
            demo.wait_for_log(lambda text: "is the leader" in text or None)
            with revstore.connect(f"http://{host}:2379", timeout_s=60) as client:
                client.put("hello", "world")
            [member] = psutil.Process(demo.pid).children()
            flags = dict(word.partition("=")[::2] for word in member.cmdline())
            assert "postgresql://" not in f"{flags}"
            url = member.environ()["REVSTORE_SET_POSTGRES_URL"]
        finally:
            os.kill(demo.pid, signal.SIGINT)
            assert demo.wait() == 0
    port = int(url.rpartition(":")[2].partition("/")[0])
    assert port not in [
        c.laddr.port for c in psutil.net_connections() if c.status == "LISTEN"
    ]


def test_demo_without_postgresql(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without the server programs, the demo says what to install."""
    monkeypatch.setattr(temporary, "find_programs", lambda: None)
    assert main(["demo", "--consensus=postgres"]) == 1
    assert "Debian: postgresql" in capsys.readouterr().err
