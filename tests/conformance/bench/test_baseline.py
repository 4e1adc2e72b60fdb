"""``report --baseline``: what it finds, what it does not, and its exit status."""

import json
from random import Random

import pytest
from msgspec.structs import replace

from revstore.cli.main import main
from revstore_bench import host
from revstore_bench.baseline import THRESHOLD, check
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Result, Run, save
from revstore_bench.statistics import FALSE_POSITIVE_RATE
from revstore_bench.subjects import EMBEDDED, LEVELS

MACHINE = {"processor": "one", host.FILE_SYSTEM: "ext4", host.SYNC: "100 us"}
METRICS = ("rate", "cpu_us", "p99_us", "max_us")


def simulated(random, rounds=8, noise=0.03, drift=0.0, workloads=1, **factors):
    """Return a run of two subjects; the ``factors`` apply to the first."""
    results = []
    for number in range(workloads):
        comparison = Comparison(f"load-{number}", "Load", workload="keys = 100\n")
        for subject in ("lmdb", "rocksdb"):
            own = factors if subject == "lmdb" else {}
            # Two runs differ by at most ``drift``.
            level = 1000 * (1 + drift) ** random.random()
            samples = [
                {
                    m: level * own.get(m, 1) * random.lognormvariate(0, noise)
                    for m in METRICS
                }
                for _ in range(rounds)
            ]
            results.append(Result(comparison, subject, "synced", samples))
    return Run(dict(MACHINE), results)


@pytest.fixture
def report(tmp_path, capsys):
    def run_report(old, new, *flags):
        save(old, tmp_path / "old.parquet")
        save(new, tmp_path / "new.parquet")
        files = [f"{tmp_path}/new.parquet", f"--baseline={tmp_path}/old.parquet"]
        return main(["bench", "report", *files, *flags]), capsys.readouterr().out

    return run_report


@pytest.mark.slow
@pytest.mark.parametrize(("threshold", "drift"), [(0, 0), (THRESHOLD, THRESHOLD)])
@pytest.mark.parametrize("rounds", [(1, 1), (2, 2), (3, 3), (2, 12), (8, 8)], ids=str)
def test_equal_subjects_seldom_show_a_change(rounds, threshold, drift, long_run):
    """The stated rate holds for whole reports, even if drift uses up the threshold."""
    seed = str((rounds, threshold))
    random = Random(seed)
    reports = 3000 if long_run else 150
    alarms = 0
    for _ in range(reports):
        noise = random.choice([0.01, 0.05, 0.3])
        old, new = (simulated(random, n, noise, drift, workloads=3) for n in rounds)
        alarms += bool(check(old, new, threshold).changes)
    assert alarms <= FALSE_POSITIVE_RATE * reports, f"seed {seed}"


@pytest.mark.parametrize(("rounds", "factor"), [(3, 0.5), (8, 0.7), (20, 0.77)])
def test_a_slowdown_is_found(rounds, factor):
    """Caution about false alarms leaves enough power, also beside one stall."""
    random = Random(rounds)
    found = 0
    for _ in range(20):
        old, new = simulated(random, rounds), simulated(random, rounds, rate=factor)
        if rounds > 5:
            old.results[0].samples[0]["rate"] /= 10
        changes = check(old, new).regressions
        found += [(c.subject, c.metric) for c in changes] == [("lmdb", "rate")]
    assert found >= 18, f"seed {rounds}"


def test_a_verdict_agrees_with_its_figures():
    """Also for a maximum or a mean, which one round can pull against all others."""
    random = Random(5)
    changes = []
    for _ in range(60):
        factors = {metric: random.choice([0.2, 1, 5]) for metric in METRICS}
        runs = simulated(random), simulated(random, **factors)
        for result in (r for run in runs for r in run.results):
            result.comparison = replace(result.comparison, is_steady=True)
            result.samples[0][random.choice(METRICS)] *= random.choice([0.01, 100])
        changes += check(*runs).changes
    assert {change.metric for change in changes} == set(METRICS)
    for change in changes:
        has_risen = change.now > change.before
        assert change.is_worse == (
            has_risen != get_metric(change.metric).higher_is_better
        )
        assert change.low <= change.now / change.before <= change.high
        assert change.low > 1 or change.high < 1


@pytest.mark.parametrize(
    ("rate", "flags", "status", "text"),
    [
        (1, [], 0, "Passed: no significant change\n"),
        (0.7, [], 1, "), worse"),
        (0.7, ["--threshold=50%"], 0, "beyond 50%"),
        (2, [], 0, "), better"),
    ],
)
def test_only_a_loss_beyond_the_threshold_fails(report, rate, flags, status, text):
    """The text and the JSON have the same outcome."""
    runs = simulated(Random(1)), simulated(Random(2), rate=rate)
    found, output = report(*runs, *flags)
    assert found == status
    assert text in output
    found, output = report(*runs, "--json", *flags)
    assert (found, json.loads(output)["baseline"]["passed"]) == (status, not status)


def change_comparison(**fields):
    def spoil(run):
        run.results[0].comparison = replace(run.results[0].comparison, **fields)

    return spoil


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        (lambda run: run.results.pop(), "rocksdb in load-0: missing from the new run"),
        (lambda run: run.results[0].samples.clear(), "lmdb in load-0: has no samples"),
        (lambda run: setattr(run.results[0], "problem", "full"), "failed: full"),
    ],
)
def test_a_lost_subject_fails(report, spoil, text):
    """No option turns that off."""
    new = simulated(Random(2))
    spoil(new)
    status, output = report(simulated(Random(1)), new, "--allow-unlike")
    assert status == 1
    assert text in output


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        (lambda run: setattr(run.results[0], "durability", "not synced"), "durability"),
        (change_comparison(workload="keys = 999\n"), "keys: 100 and 999"),
        (change_comparison(workload="keys = 100\nbatch = 5\n"), "batch: default and 5"),
        (change_comparison(disk="500 IOPS"), "disk limits: none and 500 IOPS"),
        (lambda run: run.machine.update(processor="two"), "processor: one and two"),
        (lambda run: run.machine.update({host.FILE_SYSTEM: "tmpfs"}), "ext4 and tmpfs"),
        (lambda run: run.machine.update({host.SYNC: "900 us"}), "100 us and 900 us"),
        (lambda run: run.machine.update({host.METHOD: "2"}), "method: not recorded"),
    ],
)
def test_unlike_runs_are_compared_only_on_request(report, spoil, text):
    """The difference is named either way."""
    old, new = simulated(Random(1)), simulated(Random(2), rate=2)
    spoil(new)
    for flags, status in ([], 1), (["--allow-unlike"], 0):
        found, output = report(old, new, *flags)
        changes = output.partition("since the baseline")[2]
        assert (found, "better" in changes) == (status, not status)
        assert text in changes


@pytest.mark.parametrize("level", LEVELS)
def test_a_server_that_was_never_compacted_is_no_baseline(report, level):
    """The compaction's cost would look like a regression. Embedded stores always had it."""
    old, new = simulated(Random(1)), simulated(Random(2))
    for result in *old.results, *new.results:
        result.comparison = replace(result.comparison, level=level)
    for result in new.results:
        result.compaction = "compacted once a round"
    status, output = report(old, new)
    is_unlike = "history: never compacted and compacted" in output
    assert (status, is_unlike) == ((0, False) if level == EMBEDDED else (1, True))


def test_rounds_of_another_length_are_named():
    """A store flushes after each round, so their length moves its figures."""
    old, new = simulated(Random(1)), simulated(Random(2))
    old.results[0].samples[0]["measured_s"] = 0.1
    new.results[0].samples[0]["measured_s"] = 3.0
    assert "differ in length" in check(old, new).remarks[0].text


def test_latencies_at_another_load_are_not_compared():
    """The load follows the slowest contender, so it can change for a subject that has not."""
    old, new = simulated(Random(1)), simulated(Random(2), p99_us=9)
    assert not check(old, new).passed
    old.results[0].samples[0]["offered"] = 100
    new.results[0].samples[0]["offered"] = 900
    outcome = check(old, new)
    assert outcome.passed
    assert "offered load" in outcome.remarks[0].text


def test_a_check_that_compares_nothing_fails(report):
    """Otherwise CI would pass forever on a baseline of one round."""
    status, output = report(simulated(Random(1), 1), simulated(Random(2)))
    assert status == 1
    assert "one round cannot show a change" in output


@pytest.mark.parametrize("rounds", [1, 2, 3])
@pytest.mark.parametrize(("rate", "passes"), [(0.3, False), (1, True), (3, True)])
def test_few_rounds_let_no_large_loss_pass(rounds, rate, passes):
    """Their interval is too wide to prove it, while other figures are compared."""
    old, new = simulated(Random(1)), simulated(Random(2), noise=0.15, rate=rate)
    for run in old, new:
        del run.results[0].samples[rounds:]
    assert check(old, new).passed is passes


@pytest.mark.parametrize("text", ["0.1", "-5", "nan", "inf", "ten"])
def test_a_bad_threshold_is_refused(report, text):
    """A fraction is not taken for a percentage."""
    run = simulated(Random(1))
    assert report(run, run, f"--threshold={text}") == (2, "")
