"""Draws the plots of the guide and of the HTML page as SVG."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from itertools import accumulate
from math import inf, isfinite, nan
from textwrap import fill
from typing import Any, Literal

from revstore.common.extras import install_hint
from revstore.errors import UsageError
from revstore_bench.colors import Colors, assign
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparisons, Result, Run, subject_names
from revstore_bench.subjects import EMBEDDED
from revstore_bench.timeline import INTERVAL_S, Steps
from revstore_bench.verdict import COSTS, candidates, lead_over

WRITE_SHARE = re.compile(r"writes-(\d+) ")
"""Matches the sweep's workloads that differ only in their percentage of writes."""
STYLE: Any = {"svg.hashsalt": "revstore", "svg.fonttype": "none", "axes.grid": True}
STYLE |= {"grid.alpha": 0.3, "text.parse_math": False}
DENSE_RANGE_MAX = {"x": 100, "y": 300}
"""An axis that spans a larger factor has room only for the powers of ten."""
INK = "#010203"
"""Stands for the color of the text, which ``THEME`` sets."""
THEME = "svg{color:#30353a}@media(prefers-color-scheme:dark){svg{color:#cfd3d8}}"
THEMED: Any = {
    **dict.fromkeys(("text.color", "axes.labelcolor", "axes.edgecolor"), INK),
    **dict.fromkeys(("xtick.color", "ytick.color"), INK),
    **dict.fromkeys(("figure.facecolor", "axes.facecolor"), "none"),
    "legend.frameon": False,
}

Series = dict[str, Sequence[Result]]
"""The results at each position of the horizontal axis."""
Plot = tuple[str, Callable[[Any], None]]
"""A title, and a function that draws on a figure."""


def require_matplotlib() -> None:
    if find_spec("matplotlib") is None:
        raise UsageError(f"plots require matplotlib: {install_hint('bench')}")


def by_write_share(comparisons: Comparisons) -> dict[str, Series]:
    """Group the workloads that differ in their write share by size and percentage."""
    sizes: dict[str, Series] = {}
    for comparison, results in comparisons:
        if comparison.size and (share := WRITE_SHARE.match(comparison.name)):
            level = "" if comparison.level == EMBEDDED else f" ({comparison.level})"
            sizes.setdefault(comparison.size + level, {})[share[1]] = results
    return {
        size: {share: shares[share] for share in sorted(shares, key=int)}
        for size, shares in sizes.items()
    }


def plan(run: Run) -> dict[str, Plot]:
    """Return the guide's plots by file name: each disk's comparison that stalls most."""
    plots = {}
    for disk, each in run.by_disk().items():
        timed = [rs for _, rs in each.comparisons() if any(r.timelines for r in rs)]
        if results := max(timed, key=_slowest_call_us, default=None):
            name = f"{results[0].comparison.level}-over-time.svg"
            plots[_file_name(disk, name)] = over_time(results, assign(run))
    return plots


def summaries(run: Run) -> dict[str, Plot]:
    """Return the plots that span the workloads of a sweep, by file name."""
    return {
        _file_name(disk, name): (f"{title}, at {disk}" if disk else title, plot)
        for disk, each in run.by_disk().items()
        for name, (title, plot) in _summaries_of_disk(each, assign(run)).items()
    }


def _file_name(disk: str, name: str) -> str:
    return "-".join([*re.findall(r"\w+", disk.replace(",", "").lower()), name])


def _slowest_call_us(results: Sequence[Result]) -> float:
    return max(result.overall("max_us") or 0 for result in results)


def over_time(results: Sequence[Result], colors: Colors) -> Plot:
    """Plot the rounds of one comparison end to end, in a row for each subject."""
    timed = [result for result in results if result.timelines]
    title = f"Over time: {results[0].comparison.title}"
    return title, partial(_timelines, timed, colors)


def _summaries_of_disk(run: Run, colors: Colors) -> dict[str, Plot]:
    comparisons = [
        (c, results)
        for c, results in run.comparisons()
        if c.size and all(r.samples for r in results)
    ]
    sizes = by_write_share(comparisons)
    writes = {size: shares["100"] for size, shares in sizes.items() if "100" in shares}
    costs = [(get_metric(m).title, m, "", writes) for m in (*COSTS, "p99_us") if writes]
    plots: dict[str, Plot] = {}
    if rates := [(size, "rate", "% of keys written", s) for size, s in sizes.items()]:
        title = "Throughput by write share"
        plots["writes.svg"] = title, partial(_lines, rates, colors)
    if costs:
        plots["costs.svg"] = "The cost of overwrites", partial(_lines, costs, colors)
    if comparisons and all(len(candidates(results)) > 1 for _, results in comparisons):
        title = "Leads, with intervals"
        plots["leads.svg"] = title, partial(_leads, comparisons, colors)
    return plots


def draw(run: Run) -> dict[str, str]:
    """Return the text of each plot, by file name."""
    return {name: to_svg(plot) for name, plot in plan(run).items()}


def to_svg(plot: Plot, is_for_page: bool = False) -> str:
    """Draw a plot. One for the page follows its theme, and leaves the title to it."""
    require_matplotlib()
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    title, draw_on = plot
    style = STYLE | THEMED if is_for_page else STYLE
    with rc_context(style), io.StringIO() as file:
        draw_on(figure := Figure(figsize=(10, 3.4), layout="constrained"))
        if not is_for_page:
            figure.suptitle(title)
        handles, labels = figure.axes[0].get_legend_handles_labels()
        if handles:
            figure.legend(handles, labels, loc="outside lower center", ncols=4)
        figure.savefig(file, format="svg", metadata={"Date": None, "Creator": None})
        image = file.getvalue()
    if is_for_page:
        image = image.replace(f": {INK}", ": currentColor")
        image = image.replace("</svg>", f"<style>{THEME}</style></svg>")
    return image


def _timelines(results: Sequence[Result], colors: Colors, figure: Any) -> None:
    figure.set_figheight(1.3 + 1.3 * len(results))
    grid = figure.subplots(len(results), 2, squeeze=False, sharex="col", sharey="col")
    for result, (rates, latencies) in zip(results, grid, strict=True):
        color = colors[result.subject]
        _steps(rates, [each.rates for each in result.timelines], 1, color)
        _steps(latencies, [each.slowest_us for each in result.timelines], 1e-3, color)
        rates.set_ylabel(fill(result.subject, 18))
    rates, latencies = grid[0]
    rates.set_title("throughput at full speed, /s")
    rates.set_ylim(bottom=0)
    rates.yaxis.set_major_formatter("{x:,.0f}")
    latencies.set_title(f"slowest call in each {INTERVAL_S} s at a fixed rate, ms")
    if any(each.slowest_us for result in results for each in result.timelines):
        latencies.set_yscale("log")
        low, high = latencies.get_ylim()
        # A hundredfold range has at least two labels.
        latencies.set_ylim(min(low, high / 100), high)
        latencies.yaxis.set_major_formatter("{x:,g}")
    for axes in grid[-1]:
        axes.set_xlim(left=0)
        axes.set_xlabel("seconds measured; the ticks at the top end a round")


def _steps(axes: Any, rounds: Sequence[Steps], scale: float, color: str) -> None:
    if steps := [step for each in rounds for step in each]:
        edges = list(accumulate((seconds for seconds, _ in steps), initial=0.0))
        values = [value * scale for _, value in steps]
        axes.stairs(values, edges, baseline=None, color=color, linewidth=1)
        ends = [edges[count] for count in accumulate(map(len, rounds))]
        axes.vlines(ends, 0.94, 1, "0.4", lw=0.6, transform=axes.get_xaxis_transform())


def _lines(
    panels: Sequence[tuple[str, str, str, Series]], colors: Colors, figure: Any
) -> None:
    # Merged runs need not have the same subjects.
    names = subject_names([r for *_, s in panels for at in s.values() for r in at])
    grid = figure.subplots(1, len(panels), squeeze=False)[0]
    for axes, (title, metric, label, series) in zip(grid, panels, strict=True):
        points = [{r.subject: r.overall(metric) for r in at} for at in series.values()]
        for name in names:
            values = [point.get(name) or nan for point in points]
            axes.plot(list(series), values, "o-", color=colors[name], label=name)
        axes.set(title=title, xlabel=label, ylabel=get_metric(metric).unit)
        log_scale(axes, "y")


def _leads(comparisons: Comparisons, colors: Colors, figure: Any) -> None:
    sizes = list(dict.fromkeys(comparison.size for comparison, _ in comparisons))
    grid = figure.subplots(1, len(sizes), squeeze=False, sharex=True, sharey=True)[0]
    for comparison, results in comparisons:
        axes = grid[sizes.index(comparison.size)]
        first, *others = candidates(results)
        for other in others:
            is_alike = other.durability == first.durability
            if is_alike and (ratio := lead_over(other, first)):
                errors = [[ratio.value - ratio.low], [ratio.high - ratio.value]]
                has_interval = ratio.high < inf
                label = other.subject if len(axes.containers) < len(others) else None
                point = [ratio.value], [comparison.workload_title]
                axes.errorbar(
                    *point,
                    xerr=errors if has_interval else None,
                    fmt="o",
                    color=colors[other.subject],
                    ms=4,
                    label=label,
                )
        axes.axvline(1, color=colors[first.subject], linewidth=1)
        text = f"times as fast as {first.subject}"
        axes.set(title=comparison.size, xlabel=text)
    log_scale(grid[0], "x")
    grid[0].invert_yaxis()
    figure.set_figheight(2 + len(comparisons) / len(sizes) / 4)


def log_scale(axes: Any, direction: Literal["x", "y"]) -> None:
    """Make an axis logarithmic, with plain numbers. Call it after drawing."""
    from matplotlib.ticker import LogLocator, NullFormatter

    # Matplotlib warns of a logarithmic axis without data.
    if not isfinite(getattr(axes.dataLim, f"{direction}max")):
        return
    axes.set(**{f"{direction}scale": "log"})
    axis = getattr(axes, f"{direction}axis")
    low, high = axis.get_view_interval()
    # A fivefold range has at least two labels.
    axes.set(**{f"{direction}lim": (min(low, high / 5), high)})
    is_crowded = high / low > DENSE_RANGE_MAX[direction]
    axis.set_major_locator(LogLocator(subs=(1,) if is_crowded else (1, 2, 5)))
    axis.set_major_formatter(_short_number)
    axis.set_minor_formatter(NullFormatter())


def _short_number(value: float, _position: int | None) -> str:
    for unit, suffix in ((1e6, "M"), (1e3, "k")):
        if value >= unit:
            return f"{value / unit:g}{suffix}"
    return f"{value:g}"
