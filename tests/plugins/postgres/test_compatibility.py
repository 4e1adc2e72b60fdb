"""The differential tests and the library's suite, on members that use PostgreSQL."""

from __future__ import annotations

import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.support.differential import harness
from tests.support.differential.ops import TXN_OPS_MAX
from tests.support.etcd import needs_etcd
from tests.support.process import run_command
from tests.support.repository import REPOSITORY
from tests.support.servers.postgres import PostgresCluster, connect

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]


@needs_etcd
@pytest.mark.etcd
@pytest.mark.long
def test_mixed_backends_match_etcd(
    cluster: PostgresCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    long_run: bool,
) -> None:
    """Random operations match etcd's, and all three backends end with the same hash."""
    cluster.flags += (
        f"--max-txn-ops={TXN_OPS_MAX}",
        "--election-timeout=1000",  # etcd's, which sets the shortest TTL.
        "--set=postgres.snapshot_bytes=30000",
    )
    members = [cluster.run(member) for member in cluster.members.values()]
    # The leader, until its first restart makes it a follower.
    monkeypatch.setattr(
        harness, "start_server", lambda *_, **__: nullcontext(members[0])
    )
    count, restarts = (2600, 2) if long_run else (400, 1)
    run = harness.Run("lmdb", tmp_path)
    run.generate(harness.get_seed(1), count, restarts)
    assert run.final_revision > count // 10
    hashes = []
    for member in members:
        with connect(member) as client:
            client.get("catch up")
            hashes.append(client.hash_kv(run.final_revision))
    assert hashes == [hashes[0]] * 3


@pytest.mark.usefixtures("database")
def test_suites_pass(tmp_path: Path, long_run: bool) -> None:
    """The library's suite passes; with ``--long``, so do all differential tests."""
    selection = ["tests/plugins/library/store/test_stores.py", "-k", "tcp-asyncio"]
    if long_run:
        selection = [
            "tests/plugins/library/store",
            "--ignore=tests/plugins/library/store/test_docs.py",
            "tests/etcd/differential",
            "-k",
            "not embedded and not etcd-",
        ]
    base = tmp_path / "inner"
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "tests.plugins.postgres.everywhere",
        "-q",
    ]
    run_command(*command, f"--basetemp={base}", *selection, cwd=REPOSITORY)
    logs = [path.read_text() for path in base.glob("server*/*.log")]
    assert logs
    assert all("created a new store in the external log" in log for log in logs)
