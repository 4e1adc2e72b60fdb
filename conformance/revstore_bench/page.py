"""Renders the results as a self-contained HTML page."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from importlib import resources
from string import Template

from revstore_bench.results import (
    Comparison,
    Result,
    Run,
    format_metric,
    get_metric,
    subject_names,
)
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER
from revstore_bench.tables import Row, changes_table, details
from revstore_bench.verdict import (
    ANY_BACKEND,
    candidates,
    find_winner,
    is_reference,
    recommendations,
)

COLORS = ("#1668b8", "#c2491d", "#2c8a4b", "#8a3fa0", "#a07a00", "#5b6770")
GRAY = "#9aa0a6"
"""Color for subjects shown only for reference."""
LEVELS = {
    EMBEDDED: "Embedded in your program (revstore.open)",
    SERVER: "As a gRPC server",
    CLUSTER: "As a three-member cluster on one machine",
}


def render(run: Run, old: Run | None = None) -> str:
    """Render the page, starting with the changes since ``old`` if given."""
    names = sorted(subject_names(run.results), key=is_reference)
    candidate_names = {
        r.subject for _, results in run.comparisons() for r in candidates(results)
    }
    colors = {
        name: COLORS[number % len(COLORS)] if name in candidate_names else GRAY
        for number, name in enumerate(names)
    }
    parts = []
    if old is not None:
        parts += [
            "<h2>Changes since the baseline</h2>",
            _table(changes_table(old, run)),
        ]
    for level, heading in LEVELS.items():
        if comparisons := run.comparisons(level):
            parts += [f"<h2>{heading}</h2>", _overview(run, level, colors)]
            parts += [_comparison_details(*entry, colors) for entry in comparisons]
    parts.append("<h2>How it was measured</h2>")
    parts.append(_table([["", "machine"], *run.machine.items()]))
    parts.append(
        "<p class=dim>All backends ran the same operations, in alternating rounds. A "
        "winner is named only if the difference is significant (98%). Acknowledged "
        "writes survive a power failure, unless stated otherwise. The raw-* backends "
        "are engines without revstore, shown as an upper bound.</p>"
    )
    text = (resources.files(__package__) / "page.html").read_text()
    return Template(text).substitute(body="\n".join(parts))


def _overview(run: Run, level: str, colors: dict[str, str]) -> str:
    """Render one card per backend, listing the workloads it wins."""
    cards = []
    for name, verdicts in recommendations(run.comparisons(level)).items():
        heading = "No clear winner" if name == ANY_BACKEND else f"Use {name}"
        items = "".join(
            f"<li><span>{_bold_prefix(v.comparison.title)}</span>{v.lead}</li>"
            for v in sorted(verdicts, key=lambda v: v.comparison.title)
        )
        cards.append(
            f"<section><h3 class=win style='background:{colors.get(name, '#777')}'>"
            f"{escape(heading)}</h3><ul>{items}</ul></section>"
        )
    warning = run.machine.get("warning")
    note = f" Note that {escape(warning)}." if warning else ""
    return (
        f"<div class=cards>{''.join(cards)}</div><p class=dim>Longer bars are better; "
        f"gray bars are for comparison only; raw-* engines run without revstore. "
        "YCSB is the Yahoo! Cloud Serving Benchmark. "
        f"Click a row to see all metrics.{note}</p>"
    )


def _bold_prefix(title: str) -> str:
    keyword, colon, rest = escape(title).partition(":")
    return f"<b>{keyword}</b>{colon}{rest}"


def _comparison_details(
    comparison: Comparison, results: Sequence[Result], colors: dict[str, str]
) -> str:
    metric = comparison.decided_by
    properties = get_metric(metric)
    measured = [result for result in results if result.median(metric)]
    medians = {result.subject: result.median(metric) or 0.0 for result in measured}
    best = (max if properties.higher_is_better else min)(medians.values(), default=1.0)
    bars = []
    for name, value in medians.items():
        width = 100 * (value / best if properties.higher_is_better else best / value)
        bars.append(
            f"<div class=bar>{escape(name)}<span><i style='width:{width:.0f}%;"
            f"background:{colors[name]}'></i></span>"
            f"<b>{format_metric(metric, value)}</b></div>"
        )
    problems = "".join(
        f"<p class=dim>{escape(result.subject)}: {escape(result.problem)}</p>"
        for result in results
        if result.problem
    )
    workload = (
        f"<pre>{escape(comparison.workload)}</pre>" if comparison.workload else ""
    )
    return (
        "<details class=comparison><summary>"
        f"<span class=title>{escape(comparison.title)}"
        f"</span>{_badge(results, colors)}<div class=bars>"
        f"<small>{properties.title}:</small>{''.join(bars)}</div></summary>"
        f"{_table(details(comparison, measured))}{problems}{workload}</details>"
    )


def _badge(results: Sequence[Result], colors: dict[str, str]) -> str:
    verdict = find_winner(candidates(results))
    if verdict is None:
        return "<span class='win even'>no results</span>"
    if not verdict.has_enough_rounds and len(verdict.winners) > 1:
        return "<span class='win even'>?<small>too few rounds</small></span>"
    if len(verdict.winners) > 1:
        names, note = escape(" or ".join(verdict.winners)), "no significant difference"
        return f"<span class='win even'>{names}<small>{note}</small></span>"
    (name,) = verdict.winners
    lead = f"{verdict.lead} better" if verdict.ratio else "only result"
    return (
        f"<span class=win style='background:{colors[name]}'>{escape(name)}"
        f"<small>{lead}</small></span>"
    )


def _table(rows: Sequence[Row]) -> str:
    header, *body = rows
    lines = ["".join(f"<th>{escape(cell)}</th>" for cell in header)]
    lines += ["".join(f"<td>{escape(cell)}</td>" for cell in row) for row in body]
    return f"<table><tr>{'</tr><tr>'.join(lines)}</tr></table>"
