"""Verdicts, recommendations and reports."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from revstore_bench.advise import NoEvidenceError, weigh
from revstore_bench.page import render as render_html
from revstore_bench.results import Comparison, Result, Run, load, save
from revstore_bench.subjects import parse_subject
from revstore_bench.tables import calibration_report
from revstore_bench.timeline import is_supported
from revstore_bench.verdict import find_winner

NOISE = (0.98, 1.0, 1.01, 0.99, 1.0, 1.02, 1.0, 0.99)


def results(name: str, **rates: float) -> list[Result]:
    """Return slightly noisy results for one comparison."""
    comparison = Comparison(name, name.title())
    samples = {s: [{"rate": rate * n} for n in NOISE] for s, rate in rates.items()}
    return [
        Result(comparison, s.replace("_", "-"), "synced", samples[s]) for s in rates
    ]


def queue_run(**rates: float) -> Run:
    return Run({}, results("queue", **rates))


@pytest.mark.parametrize("lead", [1.0, 1.05, 1.09, 1.11, 3.4])
@pytest.mark.parametrize("rounds", range(1, 9))
def test_advice_needs_evidence(lead, rounds):
    """Nothing is recommended on few rounds, and a lead under 10% is a tie."""
    run = queue_run(lmdb=1000, rocksdb=1000 * lead)
    for result in run.results:
        del result.samples[rounds:]
    if rounds < 7:
        with pytest.raises(NoEvidenceError, match=f"{rounds} rounds") as raised:
            weigh(run)
        assert run.results[0].format("rate") in raised.value.measurements
    else:
        assert weigh(run)[0] == ("rocksdb" if lead > 1.1 else "lmdb")


@pytest.mark.parametrize("factor", [1.0, 3.4])
def test_noise_is_not_a_tie(factor):
    """A wide interval decides nothing, and the message names the busy machine."""
    run = queue_run(lmdb=1000, rocksdb=1000 * factor)
    run.machine["warning"] = "it is busy"
    for number, sample in enumerate(run.results[1].samples):
        sample["rate"] *= 5 if number % 2 else 0.2
    with pytest.raises(NoEvidenceError, match="it is busy"):
        weigh(run)


def test_failed_candidate_is_not_a_loser():
    """The remaining backend is not recommended by default."""
    run = queue_run(lmdb=1000, rocksdb=1)
    run.results[1].samples, run.results[1].problem = [], "disk full"
    with pytest.raises(NoEvidenceError, match="rocksdb: disk full"):
        weigh(run)


def test_report_shows_the_trade_off():
    """A small lead at six times the wear is a tie, which the wear breaks."""
    run = queue_run(lmdb=1050, rocksdb=1000)
    run.machine.update(processor="<one>")
    run.results[0].samples[-1]["written"] = 60
    run.results[1].samples[-1]["written"] = 10
    html = render_html(run)
    assert html.count("class='cell tied'") == 2
    opening = html.partition("<h2>")[0]
    assert "lmdb needs 6.0 times the disk wear of rocksdb" in opening
    assert "&lt;one&gt;" in opening
    assert weigh(run)[0] == "rocksdb"


def test_percentiles_need_a_tail():
    """p99 needs 500 calls and p99.9 needs 5,000; the median and maximum need one."""
    for quantile, least in {0.99: 500, 0.999: 5000}.items():
        assert is_supported(quantile, least)
        assert not is_supported(quantile, least - 1)
    assert is_supported(0.5, 1)
    assert is_supported(1.0, 1)


def test_durability_classes_are_ranked_separately() -> None:
    """A store that can lose acknowledged writes never beats a durable one."""
    run = queue_run(lmdb=1000, relaxed=9000)
    run.results[1].durability = "not synced"
    verdict = find_winner(run.results)
    assert verdict is not None
    assert verdict.winners == ["lmdb"]


@pytest.mark.parametrize(("lmdb_rate", "winner"), [(2000, "lmdb"), (1000, "rocksdb")])
def test_recommendation_prefers_speed_then_size(lmdb_rate: int, winner: str) -> None:
    """Disk usage only breaks throughput ties."""
    lmdb, rocksdb = both = results("queue", lmdb=lmdb_rate, rocksdb=1000)
    lmdb.samples[-1]["disk_mb"], rocksdb.samples[-1]["disk_mb"] = 90, 10
    assert weigh(Run({}, both))[0] == winner


def test_recommended_configuration_has_the_right_types() -> None:
    """Options are written with their declared type, not one inferred from the value."""
    name = "lmdb:engine=1.0,wal.unsafe_no_fsync=true,backend-batch-limit=5"
    assert tomllib.loads(parse_subject(name).to_toml()) == {
        "server": {"backend": "lmdb", "backend-batch-limit": 5},
        "wal": {"segment": {"unsafe_no_fsync": True}},
        "backend": {"lmdb": {"engine": "1.0"}},
    }


def test_calibration_counts_false_positives() -> None:
    """The report counts false positives and detects the store that is really slower."""
    quiet = results("a", first=100.0, second=100.0, slower=90.0)
    noisy = results("b", first=100.0, second=120.0, slower=100.0)
    text = calibration_report(Run({}, quiet + noisy))
    assert "0.90 significant" in text
    assert "differ in 1 of 2 metrics" in text


def test_later_file_replaces_a_comparison(tmp_path: Path) -> None:
    """Subjects from different runs are never compared."""
    first, second = tmp_path / "1.parquet", tmp_path / "2.parquet"
    machine = {"processor": "one"}
    save(Run(machine, results("a", lmdb=1.0) + results("b", lmdb=1.0)), first)
    save(Run(machine, results("b", rocksdb=1.0)), second)
    found = [(r.comparison.name, r.subject) for r in load([first, second]).results]
    assert found == [("a", "lmdb"), ("b", "rocksdb")]
