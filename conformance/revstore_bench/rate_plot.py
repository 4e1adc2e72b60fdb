"""Plots latency against the offered rate, from which people size a store."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import cycle
from math import nan
from textwrap import fill
from typing import Any

from revstore_bench.colors import Colors
from revstore_bench.latencies import LoadPoint
from revstore_bench.plots import Plot, log_scale
from revstore_bench.results import Result

PANELS = {"p99_us": "p99 latency, ms", "p50_us": "median latency, ms"}
MARKERS = "os^Dv<>p"
"""Shapes tell the lines apart in print, and for readers who confuse their colors."""
CAPTION = (
    "Lower is better, and further right is better. A cross marks a rate at which the "
    "store fell behind; a line without one ran out of time before that."
)
TOO_FEW_CALLS = "too few calls; raise --minutes"
LINE_CHARACTERS = 44
"""The text that fits across the figure."""


def plot(results: Sequence[Result], colors: Colors) -> Plot:
    """Plot the curves of one comparison."""
    return results[0].comparison.title, partial(_draw, results, colors)


def _draw(results: Sequence[Result], colors: Colors, figure: Any) -> None:
    markers = dict(zip(colors, cycle(MARKERS), strict=False))
    labels = [fill(result.subject, LINE_CHARACTERS) for result in results]
    columns = 2 if max(map(len, labels)) < LINE_CHARACTERS / 3 else 1
    legend_lines = sum(label.count("\n") + 1 for label in labels) / columns
    figure.set_size_inches(4.3, 4.5 + 0.2 * legend_lines)
    panels = figure.subplots(len(PANELS), sharex=True)
    for axes, (percentile, label) in zip(panels, PANELS.items(), strict=True):
        lines = [
            _line(axes, r.curve, percentile, colors[r.subject], markers[r.subject])
            for r in results
        ]
        axes.set_ylabel(label)
        if any(getattr(p.latency, percentile) for r in results for p in r.curve):
            log_scale(axes, "y")
        else:
            axes.set_yticks([])
            axes.grid(False)
            axes.text(0.5, 0.5, TOO_FEW_CALLS, ha="center", transform=axes.transAxes)
    log_scale(panels[-1], "x")
    panels[-1].set_xlabel("offered calls per second")
    figure.legend(lines, labels, loc="outside lower center", ncols=columns)


def _line(
    axes: Any, curve: Sequence[LoadPoint], percentile: str, color: str, marker: str
) -> Any:
    rates = [point.offered for point in curve]
    latencies_ms = [(getattr(p.latency, percentile) or nan) / 1000 for p in curve]
    # The steps after the first saturated one would only show a longer queue.
    end = next((n for n, point in enumerate(curve) if point.is_saturated), len(curve))
    (line,) = axes.plot(rates[:end], latencies_ms[:end], marker=marker, ms=4, c=color)
    if end < len(curve):
        last_step = slice(max(0, end - 1), end + 1)
        axes.plot(rates[last_step], latencies_ms[last_step], ":", c=color)
        axes.plot(rates[end], latencies_ms[end], "x", ms=8, mew=2, c=color)
    return line
