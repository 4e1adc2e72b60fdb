"""The generated page that helps to choose a backend."""

from __future__ import annotations

from pathlib import Path

from revstore.config.profiles import PROFILES
from revstore_bench import calibration
from revstore_bench.guide import render
from revstore_bench.results import Contest, Result, Run, load, save
from revstore_bench.verdict import candidates, find_winner

DOCS = Path(__file__).parents[2] / "docs"
RUNS = [DOCS / "runs" / f"{name}.parquet" for name in ("embedded", "sync", "server")]
NOISE = (0.98, 1.0, 1.01, 0.99, 1.0, 1.02, 1.0, 0.99)


def results(name: str, **rates: float) -> list[Result]:
    """Return the results of one contest with a little noise."""
    contest = Contest(name=name, title=name.title())
    return [
        Result(
            contest=contest,
            subject=subject.replace("_", "-"),
            durability="synced",
            samples=[{"rate": rate * noise} for noise in NOISE],
        )
        for subject, rate in rates.items()
    ]


def test_the_page_names_a_backend_for_each_workload() -> None:
    """``memory`` and engines without revisions are compared separately."""
    reads = results("reads", lmdb=200.0, rocksdb=100.0, memory=400.0, raw_lmdb=800.0)
    reads += results("reads", raw_sqlite=600.0)
    writes = results("writes", lmdb=50.0, rocksdb=100.0, memory=100.0)
    page = render(Run({"processor": "one"}, [*reads, *writes]))
    assert "| Reads | **`lmdb`** | 2.00 x |" in page
    assert "| Writes | **`rocksdb`** | 2.00 x |" in page
    in_memory, alone = page.index("fits in memory"), page.index("something else")
    assert "| Reads | `memory` | 2.00 x |" in page[in_memory:alone]
    assert "| Writes |" not in page[in_memory:alone]
    assert "| Reads | `raw-lmdb` | 4.00 x |" in page[alone:]


def test_the_published_page_is_up_to_date() -> None:
    """``make choose`` writes it from the committed runs."""
    assert (DOCS / "choosing-a-backend.md").read_text() == render(load(RUNS))


def test_profiles_use_the_winners_of_the_committed_run() -> None:
    """The workload of each profile is the one that docs/profiles.md names."""
    verdicts = {
        c.name: find_winner(c, candidates(r)) for c, r in load(RUNS[:1]).contests()
    }
    for profile, workload in {
        "read-heavy": "ycsb-b",
        "write-heavy": "bulk-load",
        "kubernetes": "kubernetes",
        "embedded": "configuration",
    }.items():
        verdict = verdicts[workload]
        assert verdict is not None
        assert PROFILES[profile].settings["backend"] in verdict.winners


def test_calibration_counts_false_differences() -> None:
    """Differences between the equal stores are counted; the slower one is listed."""
    quiet = results("a", first=100.0, second=100.0, slower=90.0)
    noisy = results("b", first=100.0, second=120.0, slower=100.0)
    text = calibration.report(Run({}, quiet + noisy))
    assert "0.90 significant" in text
    assert "differ in 1 of 2 metrics" in text


def test_a_later_file_replaces_a_contest(tmp_path: Path) -> None:
    """Subjects of different runs are never compared with each other."""
    first, second = tmp_path / "1.parquet", tmp_path / "2.parquet"
    machine = {"processor": "one"}
    save(Run(machine, results("a", lmdb=1.0) + results("b", lmdb=1.0)), first)
    save(Run(machine, results("b", rocksdb=1.0)), second)
    found = [(r.contest.name, r.subject) for r in load([first, second]).results]
    assert found == [("a", "lmdb"), ("b", "rocksdb")]
