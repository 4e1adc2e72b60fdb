"""Short benchmark runs with real stores, servers and files."""

from __future__ import annotations

import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest

from revstore.cli.main import main
from revstore_bench import vs_etcd
from revstore_bench.connection import Connection, LoadError
from revstore_bench.contests import Work, WorkloadWork, run_contest
from revstore_bench.interference import InterferenceWork
from revstore_bench.record import read_metrics
from revstore_bench.remote import RANGE, Clients
from revstore_bench.results import Result, load
from revstore_bench.servers import Cluster
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject, parse_subject
from revstore_bench.workload import Workload, built_in
from tests.support.etcd import ETCD, NO_ETCD

LMDB = Subject("lmdb", "lmdb")
SMALL: dict[str, Any] = {"keys": 200, "value_bytes": 50, "clients": 4}
TINY = 0.01
"""Duration of a contest in seconds; gives the minimum of rounds and operations."""


def ignore_progress(text: str) -> None:
    """Discard the progress messages."""


def run(work: Work, directory: Path, *subjects: Subject) -> list[Result]:
    """Run a contest that is as short as possible, and return its results."""
    results: list[Result] = []
    run_contest(work, subjects, directory, TINY, ignore_progress, results)
    return results


@pytest.mark.slow
def test_compare_and_report(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Backends are compared by name, and results are saved, printed and rendered."""
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text("keys = 100\n[mix]\nget = 50\nput = 50\n")
    command = ["bench", "compare", "lmdb", "memory", "raw-sqlite"]
    assert main([*command, "--workload=mine.toml", f"--minutes={TINY}"]) == 0
    assert "lmdb" in capsys.readouterr().out
    saved = load([Path("results.parquet")])
    assert [result.subject for result in saved.results] == [
        "lmdb",
        "memory",
        "raw-sqlite",
    ]
    assert all(r.values("rate") and r.values("disk_mb") for r in saved.results)
    assert main(["bench", "report", "results.parquet", "--html", "page.html"]) == 0
    page = Path("page.html").read_text()
    assert "raw-sqlite" in page
    assert "http://" not in page
    assert main(["bench", "report", "results.parquet", "--baseline=page.html"]) == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", ["kubernetes", "leases", "time-series"])
@pytest.mark.parametrize("level", [EMBEDDED, SERVER])
def test_every_kind_of_operation_works(level: str, name: str, tmp_path: Path) -> None:
    """A contest fails if the store's revision does not match the number of writes."""
    workload = built_in()[name]
    (result,) = run(WorkloadWork(workload, level), tmp_path, LMDB)
    assert not result.problem
    assert min(result.values("rate")) > 0


def test_unsupported_operations_are_reported(tmp_path: Path) -> None:
    """A raw engine without leases reports a reason, and has no samples."""
    work = WorkloadWork(built_in()["leases"], EMBEDDED)
    (result,) = run(work, tmp_path / "new", parse_subject("raw-lmdb"))
    assert "does not support the operation" in result.problem
    assert not result.samples


@pytest.mark.slow
def test_load_fails_if_the_server_returns_errors(tmp_path: Path) -> None:
    """Error responses raise LoadError; they must not count as fast calls."""
    with Cluster(LMDB, tmp_path) as cluster:
        clients = Clients(cluster.members[0].port, 3)
        with pytest.raises(LoadError, match="key is not provided"):
            clients.run([(RANGE, b"")] * 5)
        clients.close()


@pytest.mark.slow
def test_recorded_metrics_include_calls(tmp_path: Path) -> None:
    """Calls are read from a server's metrics by method name."""
    with Cluster(LMDB, tmp_path) as cluster:
        metrics = read_metrics(f"http://127.0.0.1:{cluster.members[0].port}")
    assert metrics["Put"] >= 1


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.skipif(ETCD is None, reason=NO_ETCD)
@pytest.mark.parametrize(
    "work",
    [
        WorkloadWork(Workload(mix={"put": 1}, **SMALL), SERVER, tls=True),
        WorkloadWork(Workload(mix={"get": 1}, **SMALL), CLUSTER, follower=True),
        InterferenceWork(10_000),
        vs_etcd.SizeWork(200),
        vs_etcd.IdleWork(100),
    ],
    ids=["tls", "follower", "beside", "size", "idle"],
)
def test_loads_run_on_revstore_and_etcd(work: Work, tmp_path: Path) -> None:
    """Both servers return all metrics without errors, and no metric is negative."""
    results = run(work, tmp_path, LMDB, Subject("etcd", "etcd"))
    assert [result.problem for result in results] == ["", ""]
    assert all(min(result.samples[0].values()) >= 0 for result in results)


@pytest.mark.slow
def test_ctrl_c_keeps_results(tmp_path: Path) -> None:
    """An interrupted run shows and saves its results and removes its data."""
    command = "bench compare lmdb --minutes 5 --workload ycsb-c --workload ycsb-a"
    with subprocess.Popen(
        [sys.executable, "-m", "revstore", *command.split(), f"--directory={tmp_path}"],
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        while not any(tmp_path.glob("revstore-bench-*/ycsb-c/lmdb")):
            assert process.poll() is None
        process.send_signal(signal.SIGINT)
        text, _ = process.communicate()
    assert "stopped: these are the results so far" in text
    assert [path.name for path in tmp_path.iterdir()] == ["results.parquet"]


def test_messages_are_reassembled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Messages are complete, however the stream is split."""
    expected = [b"first", b"", b"x" * 1000, b"last"]
    body = b"".join(b"\0" + len(m).to_bytes(4, "big") + m for m in expected)
    for step in (1, 4, 5, 6, 999, len(body)):
        pieces = iter(
            [body[start : start + step] for start in range(0, len(body), step)]
        )

        def receive(
            _: Connection, keep: dict[int, list[bytes]], rest: Any = pieces
        ) -> None:
            keep[1] = [next(rest)]

        monkeypatch.setattr(Connection, "receive", receive)
        connection = object.__new__(Connection)
        connection._partial_messages = {}
        messages = []
        for _ in range(0, len(body), step):
            messages += [message for _, message in connection.messages()]
        assert messages == expected, step


def test_unknown_names_get_a_hint(capsys: pytest.CaptureFixture[str]) -> None:
    """The error for a misspelt backend or workload lists the valid names."""
    assert main(["bench", "compare", "lmbd"]) == 2
    assert "valid names: lmdb" in capsys.readouterr().err
    assert main(["bench", "compare", "lmdb", "--workload", "quue"]) == 2
    assert "did you mean 'queue'" in capsys.readouterr().err
    assert main(["bench", "compare", "etcd"]) == 2
    assert tempfile.gettempdir() not in capsys.readouterr().err
