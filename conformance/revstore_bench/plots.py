"""Draws the guide's plots as SVG."""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from math import inf, nan
from typing import Any

from revstore.common.extras import install_hint
from revstore.errors import UsageError
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparisons, Result, Run, subject_names
from revstore_bench.verdict import COSTS, candidates, lead_over

WRITE_SHARE = "writes-"
"""Prefix of the sweep's workloads that differ only in their percentage of writes."""
STYLE: Any = {"svg.hashsalt": "revstore", "svg.fonttype": "none", "axes.grid": True}
STYLE |= {"grid.alpha": 0.3, "text.parse_math": False}

Series = dict[str, Sequence[Result]]
"""The results at each position of the horizontal axis."""


def require_matplotlib() -> None:
    if find_spec("matplotlib") is None:
        raise UsageError(f"plots require matplotlib: {install_hint('bench')}")


def by_write_share(comparisons: Comparisons) -> dict[str, Series]:
    """Group the workloads that differ in their write share by size and percentage."""
    sizes: dict[str, Series] = {}
    for comparison, results in comparisons:
        if comparison.size and comparison.name.startswith(WRITE_SHARE):
            share = comparison.name.split()[0].removeprefix(WRITE_SHARE)
            sizes.setdefault(comparison.size, {})[share] = results
    return {
        size: {share: shares[share] for share in sorted(shares, key=int)}
        for size, shares in sizes.items()
    }


def plan(run: Run) -> dict[str, tuple[str, Callable[[Any], None]]]:
    """Return the title and the drawing function of each plot, by file name."""
    comparisons = [
        (c, results)
        for c, results in run.comparisons()
        if c.size and all(r.samples for r in results)
    ]
    sizes = by_write_share(comparisons)
    writes = {size: shares["100"] for size, shares in sizes.items() if "100" in shares}
    costs = [(get_metric(m).title, m, "", writes) for m in (*COSTS, "p99_us") if writes]
    plots: dict[str, tuple[str, Callable[[Any], None]]] = {}
    if rates := [(size, "rate", "% of keys written", s) for size, s in sizes.items()]:
        plots["writes.svg"] = "Throughput by write share", partial(_lines, rates)
    if costs:
        plots["costs.svg"] = "The cost of overwrites", partial(_lines, costs)
    if comparisons and all(len(results) > 1 for _, results in comparisons):
        plots["leads.svg"] = "Leads, with intervals", partial(_leads, comparisons)
    return plots


def draw(run: Run) -> dict[str, str]:
    """Return the text of each plot, by file name."""
    images = {}
    for name, (title, plot) in plan(run).items():
        require_matplotlib()
        from matplotlib import rc_context
        from matplotlib.figure import Figure

        with rc_context(STYLE), io.StringIO() as file:
            plot(figure := Figure(figsize=(10, 3.4), layout="constrained"))
            figure.suptitle(title)
            handles, labels = figure.axes[0].get_legend_handles_labels()
            figure.legend(handles, labels, loc="outside lower center", ncols=4)
            figure.savefig(file, format="svg", metadata={"Date": None, "Creator": None})
            images[name] = file.getvalue()
    return images


def _lines(panels: Sequence[tuple[str, str, str, Series]], figure: Any) -> None:
    # Merged runs need not have the same subjects.
    names = subject_names([r for *_, s in panels for at in s.values() for r in at])
    grid = figure.subplots(1, len(panels), squeeze=False)[0]
    for axes, (title, metric, label, series) in zip(grid, panels, strict=True):
        points = [{r.subject: r.typical(metric) for r in at} for at in series.values()]
        for name in names:
            values = [point.get(name) or nan for point in points]
            axes.semilogy(list(series), values, "o-", label=name)
        axes.set(title=title, xlabel=label, ylabel=get_metric(metric).unit)
        low, high = axes.get_ylim()
        axes.set_ylim(min(low, high / 5))  # A fivefold range has at least two labels.
        _plain_ticks(axes.yaxis)


def _leads(comparisons: Comparisons, figure: Any) -> None:
    sizes = list(dict.fromkeys(comparison.size for comparison, _ in comparisons))
    grid = figure.subplots(1, len(sizes), squeeze=False, sharex=True, sharey=True)[0]
    for comparison, results in comparisons:
        axes = grid[sizes.index(comparison.size)]
        first, *others = candidates(results)
        for number, other in enumerate(others, 1):
            if ratio := lead_over(other, first):
                errors = [[ratio.value - ratio.low], [ratio.high - ratio.value]]
                has_interval = ratio.high < inf
                label = other.subject if len(axes.containers) < len(others) else None
                point = [ratio.value], [comparison.workload_title]
                axes.errorbar(
                    *point,
                    xerr=errors if has_interval else None,
                    fmt=f"oC{number}",
                    ms=4,
                    label=label,
                )
        axes.axvline(1, color="C0", linewidth=1)
        text = f"times as fast as {first.subject}"
        axes.set(title=comparison.size, xlabel=text, xscale="log")
        _plain_ticks(axes.xaxis)
    grid[0].invert_yaxis()
    figure.set_figheight(2 + len(comparisons) / len(sizes) / 4)


def _plain_ticks(axis: Any) -> None:
    from matplotlib.ticker import LogLocator, NullFormatter

    axis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axis.set_major_formatter("{x:,g}")
    axis.set_minor_formatter(NullFormatter())
