"""A rolling restart under load from etcd's Go client."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.etcd import NO_TOOLS, tool
from tests.support.process import run_command, wait_for
from tests.support.repository import REPOSITORY

pytestmark = [
    pytest.mark.etcd,
    pytest.mark.slow,
    # Building etcd has downloaded and compiled the client.
    pytest.mark.skipif(not (tool("etcd") and shutil.which("go")), reason=NO_TOOLS),
]

MODULE = REPOSITORY / "tests" / "tools" / "etcd"


@pytest.mark.long
def test_rolling_restart_fails_no_write(tmp_path: Path) -> None:
    """Every write succeeds and is stored while leaders and followers restart."""
    program, output = tmp_path / "writers", tmp_path / "output"
    run_command("go", "build", "-o", program, "./writers", cwd=MODULE)

    def wait_for_writes() -> None:
        count = output.read_text().count("ok\n")
        wait_for(
            lambda: output.read_text().count("ok\n") > count + 1, "writes", 60, 0.05
        )

    # On a busy machine, a shorter timeout would cause elections of its own.
    flags = ["--election-timeout=2000"]
    with Cluster(tmp_path, flags=flags) as cluster, output.open("w") as file:
        cluster.start()
        command = [program, *(member.client_url for member in cluster.running())]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file) as writers:
            for _ in range(5):
                waiting = cluster.running()
                while waiting:
                    wait_for_writes()
                    leader = cluster.leader()
                    member = leader if leader in waiting else waiting[0]
                    waiting.remove(member)
                    assert member.stop() == 0
                    member.start()
            wait_for_writes()
    *lines, totals = output.read_text().splitlines()
    assert (writers.returncode, set(lines)) == (0, {"ok"})
    acknowledged, stored = totals.split()
    assert acknowledged == stored
