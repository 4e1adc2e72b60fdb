"""The guide to measuring works as typed, with shorter runs."""

import os
import re

import pytest

from revstore_bench.results import load
from revstore_bench.workload import parse_workload
from tests.support.etcd import TOOLS, needs_tools
from tests.support.manual import follow, page, section

PAGE = "benchmarks.md"


def follow_briefly(text, folder, flags=""):
    return follow(re.sub(r"--minutes [\d.]+", f"--minutes 0.001 {flags}", text), folder)


def measured(folder):
    """Return the workloads and the contenders that have samples."""
    results = load([folder / "results.parquet"]).results
    return {(r.comparison.name, r.subject) for r in results if r.samples}


@pytest.mark.slow
def test_comparing_two_backends(tmp_path):
    """The opening example measures both, and writes the page."""
    follow_briefly(page(PAGE).partition("\n## ")[0], tmp_path, "--size 1MB")
    assert measured(tmp_path) == {("ycsb-c 1 MB", "lmdb"), ("ycsb-c 1 MB", "rocksdb")}
    assert "YCSB C" in (tmp_path / "page.html").read_text()


@pytest.mark.slow
@pytest.mark.long
def test_a_sweep_writes_a_guide(tmp_path, monkeypatch):
    """Other tests disturb the rounds, so the command is told that none is."""
    (tmp_path / "sitecustomize.py").write_text(
        "from revstore_bench import steal\nsteal.STEAL_MAX = float('inf')\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    follow_briefly(section(PAGE, "Measure larger stores"), tmp_path)
    assert "| Gets only | 20 MB |" in (tmp_path / "guide.md").read_text()
    assert (tmp_path / "guide/embedded-over-time.svg").is_file()


@pytest.mark.slow
@pytest.mark.long
def test_a_workload_file(tmp_path):
    """Both backends run the page's file."""
    text = section(PAGE, "Write a workload")
    workload, *_ = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    (tmp_path / "shop.toml").write_text(workload)
    follow_briefly(text, tmp_path, "--size 2MB")
    assert measured(tmp_path) == {("shop 2 MB", "lmdb"), ("shop 2 MB", "rocksdb")}


def test_the_file_with_prefixes():
    """It has the weights that the page says."""
    (text,) = re.findall(r"```toml\n(leases.*?)```", page(PAGE), re.DOTALL)
    catalogue, events = parse_workload(text).prefixes
    assert (sum(catalogue.mix.values()), sum(events.mix.values())) == (80, 21)


@pytest.mark.slow
@pytest.mark.long
@needs_tools
def test_comparing_with_etcd(tmp_path, monkeypatch):
    """The list has the benchmark that the example selects, and both servers run it."""
    monkeypatch.setenv("PATH", str(TOOLS), prepend=os.pathsep)
    names, _ = follow_briefly(section(PAGE, "Compare with etcd"), tmp_path)
    assert "kubernetes" in names.split()
    assert measured(tmp_path) == {("kubernetes", "revstore"), ("kubernetes", "etcd")}
