"""Renders the results as a self-contained HTML page."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from html import escape
from importlib import resources
from itertools import groupby
from math import inf
from string import Template
from urllib.parse import quote

from revstore.errors import UsageError
from revstore_bench import disks, findings, host, plots, setting, verdict
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Comparisons, Result, Run, subject_names
from revstore_bench.sections import Section
from revstore_bench.statistics import mean_ratio, paired_ratio
from revstore_bench.subjects import CLUSTER, DURABLE, EMBEDDED, SERVER
from revstore_bench.tables import Row, details
from revstore_bench.verdict import ANY_BACKEND, candidates

COLORS = ("#1668b8", "#c2491d", "#2c8a4b", "#8a3fa0", "#a07a00", "#5b6770")
GRAY = "#767b80"
"""Color for subjects shown only for reference."""
MACHINE_FACTS = (
    host.FILE_SYSTEM,
    host.SYNC,
    "noise",
    "busy with other work",
    "measured",
)
LEVELS = {
    EMBEDDED: "Embedded in your program (revstore.open)",
    SERVER: "As a gRPC server",
    CLUSTER: "As a three-member cluster on one machine",
}
LEGEND = """Longer bars are better, and the lines on them are 98% confidence intervals.
Gray bars are for comparison only. YCSB is the Yahoo! Cloud Serving Benchmark.
Click a row to see all metrics."""
OVER_TIME = """A stall is a dip on the left, or a peak on the right. All stores make the
same calls, so a faster one has a shorter line on the left."""


def render(run: Run, changes: Sequence[Section] = ()) -> str:
    """Render the changes since a baseline, the verdicts, the plots and the details."""
    names = sorted(subject_names(run.results), key=verdict.is_reference)
    colored = {r.subject for _, each in run.comparisons() for r in candidates(each)}
    colors = {
        name: COLORS[number % len(COLORS)] if name in colored else GRAY
        for number, name in enumerate(names)
    }
    sections = {
        f"{title}, on {disks.describe(disk)}": each.comparisons(level)
        for disk, each in run.by_disk().items()
        for level, title in LEVELS.items()
        if each.comparisons(level)
    }
    parts = [
        f"<p class=note>{escape(line)}</p>" for line in findings.warnings(run).lines
    ]
    parts += [_section(section, "h2") for section in changes]
    for heading, comparisons in sections.items():
        parts += [f"<h2>{escape(heading)}</h2>", _overview(comparisons, colors)]
    parts += [_images(plots.summaries(run).values()), _machine(run)]
    parts += ["<h2>Measurements</h2>", f"<p class=dim>{LEGEND}</p>"]
    for heading, comparisons in sections.items():
        parts += [f"<h3>{escape(heading)}</h3>"]
        parts += [_comparison_details(*each, colors) for each in comparisons]
    timed = [each for _, each in run.comparisons() if any(r.timelines for r in each)]
    if timed:
        parts += ["<h2>Over time</h2>", f"<p class=dim>{OVER_TIME}</p>"]
        parts += [_images(map(plots.over_time, timed))]
    text = (resources.files(__package__) / "page.html").read_text()
    facts = [_section(section, "h3") for section in setting.sections(run) if section]
    return Template(text).substitute(body="\n".join(parts), setting="\n".join(facts))


def _section(section: Section, heading: str) -> str:
    parts = [f"<{heading}>{escape(section.title)}</{heading}>"]
    parts += [f"<pre class=command>{escape(text)}</pre>" for text in section.commands]
    if section.table[1:]:
        parts.append(_table(section.table, "words"))
    return "".join([*parts, _list(section.lines)])


def _list(lines: Sequence[str]) -> str:
    items = "".join(f"<li>{escape(line)}</li>" for line in lines)
    return items and f"<ul class=notes>{items}</ul>"


def _images(wanted: Iterable[plots.Plot]) -> str:
    try:
        images = [(plot[0], quote(plots.to_svg(plot))) for plot in wanted]
    except UsageError as exc:  # The page is useful without them.
        return f"<p class=note>{escape(str(exc))}</p>"
    return "".join(
        f"<figure><img alt='{escape(title)}' src='data:image/svg+xml,{image}'></figure>"
        for title, image in images
    )


def _machine(run: Run) -> str:
    """Render the machine in one line, to be seen beside the verdicts."""
    machine = run.machine
    facts = [machine[k] for k in ("processor", "memory", "system") if k in machine]
    facts += [f"{key}: {machine[key]}" for key in MACHINE_FACTS if key in machine]
    return f"<p class=dim>{escape('; '.join(facts))}</p>"


def _overview(comparisons: Comparisons, colors: dict[str, str]) -> str:
    """Render one card per backend, listing the workloads it wins."""
    cards = []
    for name, verdicts in verdict.recommendations(comparisons).items():
        # A subject without a rival is not "equally fast".
        verdicts = [v for v in verdicts if v.ratio or len(v.winners) > 1]
        if not verdicts:
            continue
        heading = "Equally fast" if name == ANY_BACKEND else f"Fastest: {name}"
        verdicts.sort(key=lambda v: _natural_order(v.comparison))
        workloads = groupby(verdicts, lambda v: v.comparison.workload_title)
        items = "".join(_card_item(title, list(sizes)) for title, sizes in workloads)
        cards.append(
            f"<section><h3 class=win style='background:{colors.get(name, '#777')}'>"
            f"{escape(heading)}</h3><ul>{items}</ul></section>"
        )
    if not cards:
        return "<p class=note>No verdict between backends; see the measurements.</p>"
    return f"<div class=cards>{''.join(cards)}</div>"


def _natural_order(comparison: Comparison) -> tuple[str, int]:
    """Put 5 % before 20 %, and 200 MB before 2 GB."""
    title = re.sub(
        r"\d+", lambda number: number[0].zfill(20), comparison.workload_title
    )
    return title, comparison.size_bytes


def _card_item(title: str, sizes: Sequence[verdict.Verdict]) -> str:
    """Render a workload's lead at each size, and its costs at the largest."""
    leads = [" at ".join(filter(None, [v.lead, v.comparison.size])) for v in sizes]
    size = sizes[-1].comparison.size
    costs = [f"At {size}, {cost}" if size else cost for cost in sizes[-1].trade_offs]
    notes = "".join(f"<small>{escape(cost)}</small>" for cost in costs)
    column = "<br>".join(map(escape, leads))
    return f"<li><span>{_bold_prefix(title)}{notes}</span>{column}</li>"


def _bold_prefix(title: str) -> str:
    keyword, colon, rest = escape(title).partition(":")
    return f"<b>{keyword}</b>{colon}{rest}"


def _comparison_details(
    comparison: Comparison, results: Sequence[Result], colors: dict[str, str]
) -> str:
    metric = comparison.decided_by
    properties = get_metric(metric)
    measured = [result for result in results if result.typical(metric)]
    bars = _bars(measured, metric, colors | dict.fromkeys(_unranked(results), GRAY))
    notes = _list(setting.workload_notes(comparison, results))
    data = setting.describe_data(comparison) if comparison.workload else ""
    workload = comparison.workload and f"<pre>{escape(comparison.workload)}</pre>"
    return (
        "<details class=comparison><summary>"
        f"<span class=title>{escape(comparison.title)}"
        f"<small>{escape(data)}</small></span>{_badge(results, colors)}<div class=bars>"
        f"<small>{escape(properties.title)}:</small>{bars}"
        f"{_list(_outcomes(results))}</div></summary>"
        f"{_table(details(comparison, measured))}{notes}{workload}</details>"
    )


def _unranked(results: Sequence[Result]) -> list[str]:
    has_durable = any(result.durability == DURABLE for result in results)
    return [
        r.subject
        for r in results
        if r.problem or (has_durable and r.durability != DURABLE)
    ]


def _outcomes(results: Sequence[Result]) -> list[str]:
    """Return the outcome for each pair, and the failures."""
    failures = [f"{r.subject} failed: {r.problem}" for r in results if r.problem]
    found = verdict.find_winner(results)
    return [*(found.notes or [found.text]), *failures] if found else failures


def _bars(results: Sequence[Result], metric: str, colors: dict[str, str]) -> str:
    """Render a bar for each figure, and its interval if there are enough rounds."""
    power = 1 if get_metric(metric).higher_is_better else -1
    lengths = {
        r.subject: [n**power for n in _with_interval(r, metric)] for r in results
    }
    longest = max(map(max, lengths.values()), default=1.0)
    bars = []
    for result in results:
        name = result.subject
        width, *ends = (100 * length / longest for length in lengths[name])
        ends.sort()
        style = f"left:{ends[0]:.1f}%;right:{100 - ends[1]:.1f}%" if ends else ""
        line = style and f"<u style='{style}'></u>"
        bars.append(
            f"<div class=bar>{escape(name)}<span><i style='width:{width:.1f}%;"
            f"background:{colors[name]}'></i>{line}</span>"
            f"<b>{result.format(metric)}</b></div>"
        )
    return "".join(bars)


def _with_interval(result: Result, metric: str) -> list[float]:
    """Return the reported figure, and the ends of its interval if it has one."""
    figure = result.overall(metric)
    assert figure
    if figure != result.typical(metric):
        return [figure]  # The interval is that of a typical round.
    # The mean of rates is that of the times per call.
    power = -1 if get_metric(metric).higher_is_better else 1
    costs = [value**power for value in result.values(metric) if value > 0]
    estimate = mean_ratio if result.comparison.is_bursty(metric) else paired_ratio
    interval = estimate(costs, [1.0] * len(costs))
    if not interval or interval.high == inf:
        return [figure]
    return [figure, interval.low**power, interval.high**power]


def _badge(results: Sequence[Result], colors: dict[str, str]) -> str:
    found = verdict.find_winner(candidates(results))
    text = "no results"
    note = ""
    color = GRAY
    if found and len(found.winners) > 1:
        is_tie = found.has_enough_rounds
        text = " or ".join(found.winners) if is_tie else "?"
        note = "tied" if is_tie else "too few rounds"
    elif found:
        text = found.winners[0]
        color = colors[found.winners[0]]
        note = f"{found.lead} better" if found.ratio else "only result"
    content = f"{escape(text)}<small>{note}</small>"
    return f"<span class=win style='background:{color}'>{content}</span>"


def _table(rows: Sequence[Row], style: str = "figures") -> str:
    header, *body = rows
    lines = ["".join(f"<th>{escape(cell)}</th>" for cell in header)]
    lines += [
        "".join(f"<td><div>{escape(cell)}</div></td>" for cell in row) for row in body
    ]
    return f"<table class={style}><tr>{'</tr><tr>'.join(lines)}</tr></table>"
