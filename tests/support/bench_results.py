"""Made-up benchmark results, for the tests of reports."""

from __future__ import annotations

from revstore_bench.latencies import Latency, LoadPoint
from revstore_bench.results import Comparison, Result
from revstore_bench.subjects import DURABLE, SERVER
from revstore_bench.timeline import Timeline, histogram
from revstore_bench.workload import builtin_workloads, to_toml

NOISE = (0.98, 1.0, 1.01, 0.99, 1.0, 1.02, 1.0, 0.99, 1.01, 1.0)


def builtin(name):
    """Return the comparison of a built-in workload on servers."""
    workload = builtin_workloads()[name]
    definition = to_toml(workload)
    return Comparison(
        name, workload.title, SERVER, workload.decided_by, definition, is_steady=True
    )


def compared(comparison, figures):
    """Return a result for each contender, given one figure or those of its rounds."""
    results = []
    for name, figure in figures.items():
        rounds = figure if isinstance(figure, list) else [figure * n for n in NOISE]
        samples = [{comparison.decided_by: value} for value in rounds * 2]
        results.append(Result(comparison, name, DURABLE, samples))
    return results


def add_latencies(result, get_us, put_us):
    """Give a result 5,000 gets, 100 puts, and a curve that ends at saturation."""
    gets = [get_us] * 4900 + [3 * get_us] * 90 + [9 * get_us] * 10
    puts = [put_us] * 100
    kinds = {"get": histogram(gets), "put": histogram(puts)}
    steps = [(1.0, 9 * get_us)]
    result.timelines = [Timeline(steps, steps, histogram(gets + puts), kinds)]
    result.samples[0]["offered"] = 400.0
    most = result.typical("rate")
    for share in (0.1, 0.3, 0.6, 0.9):
        p50_us = get_us / (1 - share)
        latency = Latency(1000, p50_us, 4 * p50_us)
        result.curve.append(LoadPoint(share * most, share * most, latency))
    result.curve.append(LoadPoint(1.2 * most, most, Latency(1000, 1e5, 2e5)))
