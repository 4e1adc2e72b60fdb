"""The benchmarks of request shapes, memory and startup."""

import subprocess
import sys
from contextlib import closing

import pytest

from revstore.proto import rpc_pb2
from revstore_bench import comparisons, shapes, vs_etcd
from revstore_bench.connection import LoadError
from revstore_bench.processes import MeasurementError, PeakMemory, repeating
from revstore_bench.remote import PUT, TXN
from revstore_bench.results import Comparison, Result
from revstore_bench.runner import print_comparison
from revstore_bench.servers import BenchCluster, wait_for
from revstore_bench.subjects import Subject
from revstore_bench.tables import Target, target_table
from tests.support.bench import LMDB, run
from tests.support.etcd import needs_etcd


@pytest.fixture(autouse=True)
def no_flush_wait(monkeypatch):
    monkeypatch.setattr(comparisons, "FLUSH_WAIT_S", 0)


@pytest.mark.slow
@pytest.mark.etcd
@needs_etcd
@pytest.mark.sample("False")
@pytest.mark.parametrize("secure", [False, True])
def test_shapes_run_on_revstore_and_etcd(secure, tmp_path):
    """Both servers take every shape, and report its rate, its CPU time and memory."""
    loads = {n: s for n, s in shapes.LOADS.items() if isinstance(s, shapes.Shape)}
    assert "plain put" in loads
    bench = shapes.ShapesBenchmark("shapes", "", loads, 0.005, secure)
    for result in run(bench, tmp_path, LMDB, Subject("etcd", "etcd")):
        assert not result.problem
        for name in loads:
            assert min(result.values(f"rate during {name}")) > 0
            assert result.values(f"cpu_us during {name}")
        peaks = result.values("memory_mb during load")
        assert peaks == sorted(peaks)
        assert peaks[0] > 1


@pytest.mark.slow
def test_a_shape_must_have_its_effect(tmp_path):
    """A server that fails or skips the writes yields an error instead of a rate."""
    with closing(BenchCluster(LMDB, tmp_path)) as cluster:
        with pytest.raises(MeasurementError, match="5 calls created 0 revisions"):
            shapes.Shape(TXN, rpc_pb2.TxnRequest(), revisions=1).run(cluster, 5, "")
        with pytest.raises(LoadError, match="key is not provided"):
            shapes.Shape(PUT, rpc_pb2.PutRequest()).run(cluster, 5, "")


@pytest.mark.slow
def test_start_costs_cpu_time(tmp_path):
    """The benchmark measures a restart of the server."""
    (start,) = run(vs_etcd.StartBenchmark(100), tmp_path / "start", LMDB)
    assert min(start.values("cpu_s")) > 0


def test_shapes_are_reported(capsys):
    """The peak memory decides the verdict, and has a named row with its target."""
    comparison = shapes.ShapesBenchmark("shapes", "shapes", {}).comparison
    results = [
        Result(comparison, name, "", [{"memory_mb during load": mb}] * 8)
        for name, mb in (("revstore", 100.0), ("etcd", 200.0))
    ]
    print_comparison(comparison, results)
    assert "revstore is 2.00 times" in capsys.readouterr().out
    row = target_table([(comparison, results)], vs_etcd.TARGETS)[1]
    assert (row[0], row[-1]) == ("shapes: memory usage during load", "yes")


@pytest.mark.parametrize(
    ("etcd_us", "met"), [(9.0, "NO"), (10.0, "yes"), (None, "NO RESULT")]
)
def test_a_target_relative_to_another_comparison(etcd_us, met):
    """A size is compared with the same size in the baseline; other sizes are skipped."""
    values = {"lmdb": {"small": 10.0}}
    if etcd_us:
        values["etcd"] = {"other": 1000.0, "small": etcd_us}
    groups = []
    for name, sizes in values.items():
        comparison = Comparison(name, name, decided_by="cpu_us")
        results = [Result(comparison, s, "", [{"cpu_us": v}]) for s, v in sizes.items()]
        groups.append((comparison, results))
    targets = [
        Target("lmdb", "cpu_us", at_most=1, subject=size, baseline="etcd")
        for size in ("small", "huge")
    ]
    rows = [row for row in target_table(groups, targets) if row[0] == "lmdb"]
    assert [row[-2:] for row in rows] == [["small <= 1 x etcd", met]]


@pytest.mark.slow
def test_peak_memory_outlasts_the_process():
    """The peak is kept when its process exits."""
    program = [sys.executable, "-c", "data = b'x' * 50_000_000; input()"]
    with subprocess.Popen(program, stdin=subprocess.PIPE) as process:
        with PeakMemory([process.pid]) as memory:
            wait_for("the allocation", lambda: memory.peak_mb > 50)
            process.communicate(b"\n")
        assert 50 < memory.peak_mb < 100


def test_a_failed_repetition_is_raised():
    """An error on the polling thread fails the measurement."""
    with pytest.raises(ZeroDivisionError), repeating(lambda: 1 / 0, 0.01):
        pass
