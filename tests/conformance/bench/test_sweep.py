"""Short sweeps over real stores."""

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest

from revstore.cli.main import main
from revstore.errors import UsageError
from revstore_bench import measure, steal
from revstore_bench.aged import AgedBenchmark
from revstore_bench.commands import compare
from revstore_bench.guide import render
from revstore_bench.lineup import line_up
from revstore_bench.measure import Task
from revstore_bench.operations import Generator
from revstore_bench.results import Run
from revstore_bench.runner import _budget, run_all
from revstore_bench.subjects import Subject
from revstore_bench.time_limit import TimeLimit
from revstore_bench.workload import Workload, builtin_workloads, find_workloads
from tests.support.bench import LMDB

METRICS = {"rate", "cpu_us", "offered", "p50_us", "measured_s", "memory_mb", "disk_mb"}


def sweep(subjects, names, level=None, size=1_000_000):
    return line_up(subjects, find_workloads(names), level, [size])


@pytest.mark.slow
@pytest.mark.sample("rocksdb-*")
@pytest.mark.parametrize(
    ("backend", "names"),
    [
        ("lmdb", ["writes-50", "crash", "long-reader", "kubernetes"]),
        ("rocksdb", ["ranges", "cold", "large-values"]),
    ],
)
def test_workloads_share_a_store(backend, names, tmp_path, monkeypatch):
    """Each workload reports every figure, on the store that the last one left."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    entries = sweep([Subject(backend, backend)], names)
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


@pytest.mark.slow
def test_a_failure_does_not_reach_the_next_workload(tmp_path, monkeypatch):
    """The store has missed some writes, so the next workload ages a new one."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    entries = sweep([LMDB], ["writes-50", "writes-0"], size=50_000)
    (first, _), (second, _) = entries
    second.warmups, second.rounds_max = 0, 1
    monkeypatch.setattr(first, "sample", lambda subject: 1 / 0)
    left = []
    run = run_all(entries, 0.01, tmp_path, lambda *_: left.append(stores(tmp_path)))
    assert left == [0, 0]
    assert [bool(result.problem) for result in run.results] == [True, False]


def test_only_an_unchanged_store_is_shared():
    """Inserts, a long reader and the deletion of half the keys each spoil it."""
    loads = [
        Workload(mix={"put": 1}),
        Workload(mix={"insert": 1, "take": 1}),
        Workload(mix={"insert": 2, "take": 1}),
        Workload(mix={"put": 1}, held_range=True),
        Workload(mix={"put": 1}, shrinks=True),
        Workload(mix={"get": 1}),
        Workload(mix={"get": 1}, value_bytes=1),
    ]
    used = [bench._stores for bench, _ in line_up([LMDB], loads)]
    assert list(map(used.index, used)) == [0, 0, 0, 3, 4, 5, 6]


@pytest.mark.parametrize("name", builtin_workloads())
def test_sweep_is_a_preset_of_compare(name, monkeypatch, tmp_path):
    """Both take every workload and the same options, and then do the same."""
    calls = []

    def record(entries, minutes, directory, on_result, *rest):
        calls.append(([(type(b), b.comparison) for b, _ in entries], minutes, rest))
        return Run({})

    monkeypatch.setattr(compare, "run_all", record)
    monkeypatch.setattr(compare.results, "save", lambda run, path: None)
    monkeypatch.setattr("psutil.LINUX", True)
    arguments = f"lmdb --workload {name} --size 1GB --as embedded --minutes 3"
    for command in ("compare", "sweep"):
        assert main(["bench", command, *arguments.split(), "--patience=1"]) == 0
    assert calls[0] == calls[1]


def test_a_subject_skips_what_it_cannot_run(capsys):
    """That is said, and is no failure."""
    subjects = [Subject(name, name) for name in ("lmdb", "memory", "raw-lmdb")]
    entries = line_up(subjects, find_workloads(["cold", "leases"]))
    names = [[subject.name for subject in able] for _, able in entries]
    assert names == [["lmdb", "raw-lmdb"], ["lmdb", "memory"]]
    assert "raw-lmdb skips leases: a raw engine has no" in capsys.readouterr().err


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
    entries = sweep([LMDB], ["writes-0", str(file)], level)
    (builtin, _), (bench, _) = entries
    assert bench._stores is not builtin._stores
    assert (type(bench), bench.workload.keys) == (AgedBenchmark, 100)
    bench.warmups, bench.rounds_max, bench.sample_max_s = 1, 1, 0.1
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
    ((bench, _),) = sweep([LMDB], [str(file)])
    assert bench.comparison.name.encode().startswith(b"caf")


def stores(directory):
    return len(list(directory.glob("*/*/*")))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("memory --workload cold", "none of the contenders can run"),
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
    entries = sweep([LMDB], ["cold"], size=900 * 10**12)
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


@pytest.mark.parametrize(("flags", "minutes"), [([], 9), (["--minutes=2"], 2)])
def test_servers_get_three_workloads_with_curves(flags, minutes, monkeypatch):
    """With all of them, none would reach a verdict in ten minutes."""
    runner = Mock(side_effect=UsageError("enough"))
    monkeypatch.setattr("revstore_bench.commands.compare.run_all", runner)
    main(["bench", "compare", "lmdb", "--as=server", *flags])
    entries, limit, *_ = runner.call_args.args
    names = [bench.comparison.name for bench, _ in entries if bench._has_curve]
    assert names == ["ycsb-b", "write-heavy", "kubernetes"]
    assert (len(entries), limit) == (3, minutes)
    # A close race in the first workload must not starve the others.
    budget = _budget(entries, TimeLimit(60 * minutes, 60 * minutes))
    assert budget.limit_s - budget.reserved_s < 1.1 * budget.seconds
