"""Short benchmark runs with real stores, servers and files."""

from __future__ import annotations

import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from revstore.cli.main import main
from revstore_bench import findings, vs_etcd
from revstore_bench.comparisons import Benchmark, WorkloadBenchmark
from revstore_bench.connection import Connection, LoadError
from revstore_bench.interference import InterferenceBenchmark
from revstore_bench.record.scrape import read_metrics
from revstore_bench.remote import RANGE, Clients
from revstore_bench.results import Comparison, load
from revstore_bench.runner import run_all
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject, parse_subject
from revstore_bench.workload import Workload, builtin_workloads
from tests.support.bench import LMDB, TINY_BUDGET, run
from tests.support.etcd import needs_etcd

SMALL_WORKLOAD: dict[str, Any] = {"keys": 200, "value_bytes": 50, "clients": 4}


@pytest.mark.slow
def test_compare_and_report(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Backends are compared by name, and results are saved, printed and rendered."""
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text("keys = 100\n[mix]\nget = 50\nput = 50\n")
    command = ["bench", "compare", "lmdb", "memory", "raw-sqlite"]
    command += ["--workload=mine.toml", "--csv=figures.csv"]
    assert main([*command, f"--minutes={TINY_BUDGET}"]) == 0
    assert "workload lmdb memory raw-sqlite" in " ".join(
        capsys.readouterr().out.split()
    )
    assert '"mine","embedded","lmdb"' in Path("figures.csv").read_text()
    saved = load([Path("results.parquet")])
    assert [r.subject for r in saved.results] == ["lmdb", "memory", "raw-sqlite"]
    assert all(r.values("rate") and r.values("disk_mb") for r in saved.results)
    assert main(["bench", "report", "results.parquet", "--html", "page.html"]) == 0
    page = Path("page.html").read_text()
    assert "raw-sqlite" in page
    assert "http://" not in page
    assert main(["bench", "report", "results.parquet", "--baseline=page.html"]) == 2


@pytest.mark.slow
@pytest.mark.sample("embedded-time-series", "server-kubernetes")
@pytest.mark.parametrize("name", ["kubernetes", "leases", "time-series"])
@pytest.mark.parametrize("level", [EMBEDDED, SERVER])
def test_every_kind_of_operation_works(level: str, name: str, tmp_path: Path) -> None:
    """The workload runs, and creates exactly one revision per write."""
    (result,) = run(WorkloadBenchmark(builtin_workloads()[name], level), tmp_path, LMDB)
    assert not result.problem
    assert min(result.values("rate")) > 0


class Stub(Benchmark):
    """Reports a fixed rate, or waits forever in its setup."""

    def __init__(self, name, hangs=False):
        super().__init__(Comparison(name, name))
        self.hangs, self.is_torn_down = hangs, False

    def set_up(self, subject, directory):
        if self.hangs:
            threading.Event().wait()

    def sample(self, subject):
        return {"rate": 1.0}

    def tear_down(self, subject):
        self.is_torn_down = True
        return {}


@pytest.mark.slow
def test_time_limit_ends_a_run(tmp_path, monkeypatch):
    """A comparison that outlasts the limit is stopped, and the rest are listed."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    benches = [Stub("quick"), Stub("stuck", hangs=True), Stub("later")]
    entries = [(bench, [LMDB]) for bench in benches]
    outcome = run_all(entries, 0.04, tmp_path, limit_minutes=0.04)
    assert len(outcome.results[0].samples) == 8
    assert [bench.is_torn_down for bench in benches] == [True, True, False]
    assert findings.warnings(outcome).lines[-1].endswith(": stuck, later.")


@pytest.mark.slow
def test_advise_without_time_recommends_nothing(tmp_path, capsys):
    """Three rounds are no evidence: no backend is printed, and the status is 1."""
    (tmp_path / "mine.toml").write_text("keys = 100\n[mix]\nget = 50\nput = 50\n")
    command = ["bench", "advise", f"--workload={tmp_path}/mine.toml", "--minutes=0.001"]
    assert main([*command, f"--out={tmp_path}/advice.parquet"]) == 1
    output, errors = capsys.readouterr()
    assert "Backend:" not in output
    assert "[server]" not in output
    assert "no recommendation: 3 rounds showed neither" in errors


def test_unsupported_operations_are_reported(tmp_path: Path) -> None:
    """A raw engine has no leases, so it yields an error instead of samples."""
    bench = WorkloadBenchmark(builtin_workloads()["leases"], EMBEDDED)
    (result,) = run(bench, tmp_path / "new", parse_subject("raw-lmdb"))
    assert "does not support 'renew'" in result.problem
    assert not result.samples


@pytest.mark.slow
def test_server_errors_and_metrics(tmp_path: Path) -> None:
    """RPCs show up in the metrics, and a server error aborts the run."""
    with closing(BenchCluster(LMDB, tmp_path)) as cluster:
        port = cluster.members[0].port
        assert read_metrics(f"http://127.0.0.1:{port}")["Put"] >= 1
        clients = Clients(port, 3)
        with closing(clients), pytest.raises(LoadError, match="key is not provided"):
            clients.run([(RANGE, b"")] * 5)


@pytest.mark.slow
@pytest.mark.etcd
@needs_etcd
@pytest.mark.sample("tls")
@pytest.mark.parametrize(
    "bench",
    [
        WorkloadBenchmark(Workload(mix={"put": 1}, **SMALL_WORKLOAD), SERVER, tls=True),
        WorkloadBenchmark(
            Workload(mix={"get": 1}, **SMALL_WORKLOAD), CLUSTER, follower=True
        ),
        InterferenceBenchmark(2000),
        vs_etcd.SizeBenchmark(200),
        vs_etcd.IdleBenchmark(100),
    ],
    ids=["tls", "follower", "interference", "size", "idle"],
)
def test_benchmarks_run_on_revstore_and_etcd(bench: Benchmark, tmp_path: Path) -> None:
    """The benchmark succeeds on both servers, and no metric is negative."""
    results = run(bench, tmp_path, LMDB, Subject("etcd", "etcd"))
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
    assert "interrupted; showing partial results" in text
    assert [path.name for path in tmp_path.iterdir()] == ["results.parquet"]


@pytest.mark.parametrize("step", [1, 4, 5, 6, 999, 2000])
def test_messages_are_reassembled(step: int) -> None:
    """Messages are reassembled no matter how the stream is split."""
    expected = [b"first", b"", b"x" * 1000, b"last"]
    body = b"".join(b"\0" + len(m).to_bytes(4, "big") + m for m in expected)
    pieces = [body[start : start + step] for start in range(0, len(body), step)]
    connection: Any = object.__new__(Connection)
    connection._partial_messages, messages = {}, []
    connection.receive = lambda keep: keep.update({1: [pieces.pop(0)]})
    while pieces:
        messages += [message for _, message in connection.messages()]
    assert messages == expected


def test_unknown_names_get_a_hint(capsys: pytest.CaptureFixture[str]) -> None:
    """The error for a misspelled backend or workload lists the valid names."""
    assert main(["bench", "compare", "lmbd"]) == 2
    assert "valid names: lmdb" in capsys.readouterr().err
    assert main(["bench", "compare", "lmdb", "--workload", "quue"]) == 2
    assert "did you mean 'queue'" in capsys.readouterr().err
    assert main(["bench", "compare", "etcd"]) == 2
    assert tempfile.gettempdir() not in capsys.readouterr().err
