"""A figure is what its label says, and a stall shows."""

from random import Random

import pytest

from revstore_bench import plots, timeline
from revstore_bench.metrics import METRICS
from revstore_bench.page import render
from revstore_bench.results import Comparison, Result, Run, load, save
from revstore_bench.tables import Target
from revstore_bench.timeline import BUCKET_RATIO, QUANTILES, Timeline, percentiles

COMPARISON = Comparison("puts", "Puts")


def measured(rounds, name="lmdb"):
    """Return a result, given each round's latencies at 1,000 calls a second."""
    result = Result(COMPARISON, name, "synced")
    for latencies in rounds:
        progress, now = [], 0
        for number, us in enumerate(latencies, 1):
            progress.append((now := now + us / 1e6, number))
        result.samples.append({"rate": len(latencies) / now, **percentiles(latencies)})
        result.timelines.append(
            Timeline(
                timeline.rate_steps(progress, 1),
                timeline.latency_steps(latencies, 1000),
                timeline.histogram(latencies),
            )
        )
    return result


@pytest.mark.parametrize("seed", range(20))
def test_latencies_are_those_of_all_calls(seed):
    """However the slow calls are spread over the rounds, they count."""
    random = Random(seed)
    shapes = [(random.choice([1, 1, 1, 50]), random.randint(1, 1500)) for _ in range(8)]
    rounds = [[s * random.lognormvariate(5, 1) for _ in range(n)] for s, n in shapes]
    result = measured(rounds)
    exact = percentiles([us for latencies in rounds for us in latencies])
    for name, value in exact.items():
        assert value <= result.overall(name) <= value * BUCKET_RATIO
    assert result.overall("max_us") == exact["max_us"]
    reported = [result.overall(name) for name in QUANTILES if name in exact]
    assert reported == sorted(reported)


@pytest.mark.parametrize("event", ["", " during a backup"])
@pytest.mark.parametrize(
    ("metric", "expected"),
    [
        *((m, 9) for m in METRICS if METRICS[m].title.startswith("max")),
        ("elections", 11),
    ],
)
def test_one_bad_round_is_not_hidden(metric, event, expected):
    """It shows in a maximum or a count, also in a target and in a ratio."""
    name = metric + event
    bad, good = (
        Result(COMPARISON, subject, "", [{name: value} for value in values])
        for subject, values in {"bad": (1, 9, 1), "good": (1, 1, 1)}.items()
    )
    assert bad.overall(name) == expected
    assert Target("puts", name, at_most=2, subject="bad").status([bad, good]) == "NO"
    assert Target("puts", name, at_most=2).status([bad, good]) == "NO"


@pytest.mark.parametrize("position", [0, 700, 1999])
def test_a_stall_shows_where_it_happened(position):
    """The rate drops for its duration, and the steps still add up to all calls."""
    latencies = [1000.0] * 2000
    latencies[position] = 500_000.0
    (found,) = measured([latencies]).timelines
    assert sum(s * rate for s, rate in found.rates) == pytest.approx(2000, rel=0.01)
    dips = [n for n, (_, rate) in enumerate(found.rates) if rate < 100]
    assert len(dips) in (4, 5)
    assert dips[0] == pytest.approx(position / 100, abs=1.01)
    peaks = [n for n, (_, us) in enumerate(found.slowest_us) if us > 1000]
    assert peaks == [position // 100]


@pytest.mark.slow
def test_saved_timelines_are_plotted(tmp_path):
    """Each subject has a row, with its rounds end to end."""
    from matplotlib.figure import Figure

    steady = measured([[1000.0] * 300] * 2)
    stalled = measured([[1000.0] * 300, [1000.0] * 299 + [4e5]], "rocksdb")
    save(Run({}, [steady, stalled]), tmp_path / "run.parquet")
    run = load([tmp_path / "run.parquet"])
    steady.source = stalled.source = "run.parquet"
    assert run.results == [steady, stalled]
    _, plot = plots.plan(run)["embedded-over-time.svg"]
    plot(figure := Figure())
    lines = [axes.patches[0].get_data() for axes in figure.axes]
    assert [round(line.edges[-1], 1) for line in lines] == [0.6, 0.6, 1.0, 0.6]
    assert [max(line.values) for line in lines[1::2]] == [1, 400]
    assert "<img alt='Over time: Puts'" in render(run)
