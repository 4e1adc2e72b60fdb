"""The suites at their smallest."""

import subprocess
import sys
from pathlib import Path

import pytest

from revstore_bench import comparisons
from revstore_bench.results import load
from tests.benchmarks import growth, large, transports
from tests.benchmarks.__main__ import main
from tests.support.bench import LMDB, run
from tests.support.repository import REPOSITORY


@pytest.fixture(autouse=True)
def no_flush_wait(monkeypatch):
    monkeypatch.setattr(comparisons, "FLUSH_WAIT_S", 0)


@pytest.fixture(autouse=True)
def importable_suites(monkeypatch):
    """Let the measuring processes import ``tests``, as they can under ``python -m``."""
    monkeypatch.syspath_prepend(REPOSITORY)


@pytest.mark.parametrize("name", sorted(main.commands))
def test_each_suite_lists_its_benchmarks(name, capsys):
    """Each suite can be built, without running it."""
    main([name, "--list"], standalone_mode=False)
    assert capsys.readouterr().out.split()


@pytest.mark.slow
def test_suite_saves_its_samples(tmp_path):
    """A suite runs from a checkout, and measures into the common result file."""
    file = tmp_path / "out.parquet"
    arguments = f"sharing --only owner --small --minutes 0.01 --out={file}".split()
    command = [sys.executable, "-m", "tests.benchmarks", *arguments]
    subprocess.run(command, cwd=REPOSITORY, check=True)
    first, second = load([file]).results
    assert min(first.values("rate during puts") + second.values("rate during puts")) > 0


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "names"), [(0, ["tcp", "grpc", "grpcio"]), (1, ["tcp", "grpc", "etcd"])]
)
def test_each_transport_is_measured(number, names, tmp_path):
    """The one that cannot connect members is measured only for clients."""
    bench, subjects = transports.suite((), True)[number]
    bench.loads = {"puts x64": bench.loads["puts x64"]}
    results = run(bench, tmp_path, *subjects)
    assert [(r.subject, r.problem) for r in results] == [(name, "") for name in names]
    assert all(result.typical("rate during puts x64") for result in results)


@pytest.mark.slow
@pytest.mark.long
def test_growth_covers_its_targets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The growth benchmark reports every metric that has a target."""
    monkeypatch.setattr(growth, "CALLS", dict.fromkeys(growth.CALLS, 20))
    monkeypatch.setattr(growth, "FLUSH_WAIT_S", 0)
    (result,) = run(growth.GrowthBenchmark("lmdb", {"lmdb": 200}), tmp_path, LMDB)
    assert not result.problem
    assert all(result.values(target.metric) for target in growth.TARGETS)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("value_bytes", [large.VALUE_BYTES, large.SMALL_VALUE_BYTES])
def test_large_covers_its_targets(tmp_path, value_bytes):
    """A tiny store goes through every step, and its files are removed."""
    bench = large.LargeBenchmark("lmdb", {"lmdb": 20 * large.VALUE_BYTES}, value_bytes)
    bench.set_up(LMDB, tmp_path / "store")
    assert {target.metric for target in large.TARGETS} <= bench.sample(LMDB).keys()
    assert not any(tmp_path.iterdir())


def test_large_needs_disk_space(tmp_path):
    """A store that cannot fit is refused before anything is written."""
    (result,) = run(large.LargeBenchmark("lmdb", {"lmdb": 10**18}), tmp_path, LMDB)
    assert "GB of disk; use --directory" in result.problem
