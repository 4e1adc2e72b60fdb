"""Short sweeps over real stores."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from revstore.cli.main import main
from revstore_bench import measure, steady, steal
from revstore_bench.guide import render
from revstore_bench.measure import Task
from revstore_bench.operations import Generator
from revstore_bench.results import Run
from revstore_bench.runner import run_all
from revstore_bench.subjects import Subject
from revstore_bench.workload import Workload
from revstore_replica.settings import FLUSH_INTERVAL_S
from tests.support.bench import LMDB

METRICS = {"rate", "cpu_us", "offered", "p50_us", "p99_us", "memory_mb", "disk_mb"}


@pytest.mark.slow
@pytest.mark.sample("rocksdb-*")
@pytest.mark.parametrize(
    ("backend", "names"),
    [
        ("lmdb", ["writes-50", "crash", "kubernetes", "long-reader"]),
        ("rocksdb", ["ranges", "cold", "large-values"]),
    ],
)
def test_workloads_share_a_store(backend, names, tmp_path, monkeypatch):
    """Each workload reports every figure, on the store that the last one left."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    entries = steady.sweep([Subject(backend, backend)], ["1MB"], names)
    for bench, _ in entries:
        bench.warmups, bench.rounds_max, bench.sample_max_s = 1, 1, 0.1
    left = []
    run = run_all(entries, 0.01, tmp_path, lambda *_: left.append(stores(tmp_path)))
    assert [r.comparison.name for r in run.results] == [f"{n} 1 MB" for n in names]
    for result in run.results:
        assert not result.problem
        assert result.samples[0].keys() >= METRICS | {result.comparison.decided_by}
    assert left[0] == 1
    assert left[-1] == 0


@pytest.mark.parametrize("name", ["writes-1", "writes-100", "large-values"])
def test_rounds_with_writes_outlast_the_flush_interval(name):
    """Each full-speed phase does, and so does the paced phase of every third round."""
    subject, rate = Subject("lmdb", "lmdb"), 400
    ((bench, _),) = steady.sweep([subject], ["1MB"], [name])
    task = bench.tasks["lmdb"] = Task(subject, bench.workload, Path())
    spans = []
    for _ in range(bench.warmups + 6):
        bench._rates = [rate]
        bench.start_round([subject], bench.sample_max_s)
        assert len(task.operations) / rate > FLUSH_INTERVAL_S
        spans.append(len(task.paced) / task.rate > FLUSH_INTERVAL_S)
    assert spans[bench.warmups :] == [True, False, False] * 2


def test_a_round_pays_for_the_flush_of_its_paced_writes(tmp_path, monkeypatch):
    """The last flush comes after the last write, and before the costs are read."""
    load = Workload(mix={"put": 1}, keys=10)
    task = Task(Subject("lmdb", "lmdb"), load, tmp_path, rate=1e6, is_steady=True)
    task.operations = task.paced = Generator(load).take(5)
    driver, flushed, counted = measure.open_driver(task), [], []
    monkeypatch.setattr(driver, "sync", lambda: flushed.append(driver.revision()))
    monkeypatch.setattr(
        measure.Usage, "written_bytes", lambda _: counted.append(flushed[-1])
    )
    try:
        measure.measure(task)
        assert counted == [driver.revision()]
    finally:
        measure.close_driver(task)


@pytest.mark.slow
@pytest.mark.sample("writes-often-*")
@pytest.mark.parametrize(
    ("name", "level"),
    [("writes-often", None), ("small-cache", "server"), ("my shop", "cluster")],
)
def test_a_file_is_swept(name, level, tmp_path, monkeypatch):
    """It has a store of its own, with its keys and leases, whatever its name is."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    file = tmp_path / f"{name}.toml"
    sizes = "key_bytes = 9000\nvalue_bytes = 1000\nleases = 2\nkey_order = 'time'"
    file.write_text(f"{sizes}\nmix = {{ update = 1, renew = 1 }}")
    entries = steady.sweep([LMDB], ["1MB"], [str(file), "writes-0"], level)
    (builtin, _), (bench, _) = entries
    assert bench._stores is not builtin._stores
    assert (type(bench), bench.workload.keys) == (steady.SteadyBenchmark, 100)
    monkeypatch.setattr(steady, "PACED_MIN", 10)
    bench.warmups, bench.rounds_max, bench.sample_max_s = 1, 1, 0.1
    monkeypatch.setattr(measure, "FLUSH_WAIT_S", 0.01)
    run = run_all(entries[1:], 0.01, tmp_path)
    (result,) = run.results
    # An update of a missing key writes nothing, which would be a problem.
    assert (result.problem, result.comparison.level) == ("", level or "embedded")
    assert f"| {name}" in render(Run({}, [result]), "plots")


def test_any_file_name_can_be_saved(tmp_path):
    """A name that is not UTF-8 would otherwise lose the results, after the run."""
    file = tmp_path / os.fsdecode(b"caf\xe9.toml")
    try:
        file.write_text("mix = { get = 1 }")
    except OSError:
        pytest.skip("the file system requires UTF-8")
    ((bench, _),) = steady.sweep([LMDB], ["1MB"], [str(file)])
    assert bench.comparison.name.encode().startswith(b"caf")


def stores(directory):
    return len(list(directory.glob(f"*/*/{steady.MEMBER}")))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("lmdb memory", "memory is no backend on disk"),
        ("raw-lmdb", "raw-lmdb is no backend on disk"),
        ("lmdb --size 20MB --workload small-cache", "at least 1GB"),
        ("lmdb --workload writes-10", "did you mean 'writes-1"),
        ("lmdb --workload absent.toml", "cannot read workload"),
        ("lmdb --as server --workload cold", "requires --as embedded"),
        ("lmdb --as cluster --workload small-cache", "requires --as embedded"),
        ("lmdb etcd", "etcd "),
        ("lmdb --size 2", "give at least 1MB"),
        ("lmdb --size large", "give at least 1MB"),
    ],
)
def test_bad_arguments(arguments, message, capsys):
    """Nothing runs, and the error says what is valid."""
    assert main(["bench", "sweep", *arguments.split()]) == 2
    assert message in capsys.readouterr().err


def test_a_store_that_cannot_fit_is_refused(tmp_path):
    """The subject fails before anything is written."""
    entries = steady.sweep([Subject("lmdb", "lmdb")], ["900TB"], ["cold"])
    (result,) = run_all(entries, 0.01, tmp_path).results
    assert "GB of disk; use --directory" in result.problem


@pytest.mark.slow
def test_another_program_counts_as_a_disturbance():
    """The clock advances by the CPU time of a process that is not our descendant."""
    burn = "import os, sys, time\nif os.fork(): sys.exit()\n"
    burn += "while time.process_time() < 0.3: pass\nprint(flush=True); sys.stdin.read()"
    pipe, before_s = subprocess.PIPE, steal._other_programs_s()
    with subprocess.Popen([sys.executable, "-c", burn], stdin=pipe, stdout=pipe) as p:
        p.stdout.readline()
        assert steal._other_programs_s() > before_s
