"""Renders the results as a self-contained HTML page."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from importlib import resources
from string import Template

from revstore_bench.comparison import changed_rows
from revstore_bench.results import Contest, Result, Run, metric_of, show, subject_names
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER
from revstore_bench.tables import Row, details
from revstore_bench.verdict import (
    EITHER,
    candidates,
    find_winner,
    is_reference,
    recommendations,
)

COLOURS = ("#1668b8", "#c2491d", "#2c8a4b", "#8a3fa0", "#a07a00", "#5b6770")
GREY = "#9aa0a6"
"""Colour of raw engines, which are shown for comparison only."""
LEVELS = {
    EMBEDDED: "Embedded in your program (revstore.open)",
    SERVER: "As a server, through gRPC",
    CLUSTER: "As a cluster of three members on one machine",
}


def render(run: Run, old: Run | None = None) -> str:
    """Format the page; with an older run, it starts with the changes."""
    names = sorted(subject_names(run.results), key=is_reference)
    chosen = {r.subject for _, results in run.contests() for r in candidates(results)}
    colours = {
        name: COLOURS[number % len(COLOURS)] if name in chosen else GREY
        for number, name in enumerate(names)
    }
    parts = []
    if old is not None:
        parts += ["<h2>Changes since the baseline</h2>", _table(changed_rows(old, run))]
    level = ""
    for contest, results in run.contests():
        if contest.level != level:
            level = contest.level
            parts.append(f"<h2>{LEVELS[level]}</h2>")
            parts.append(_overview(run, level, colours))
        parts.append(_contest_details(contest, results, colours))
    parts.append("<h2>How it was measured</h2>")
    parts.append(_table([["", "machine"], *run.machine.items()]))
    parts.append(
        "<p class=dim>All backends ran the same operations, in alternating rounds. A "
        "winner is named only if the difference is significant (98 %). Acknowledged "
        "writes survive a power failure, unless stated otherwise. Backends named raw- "
        "are engines without revstore: the upper limit.</p>"
    )
    text = (resources.files(__package__) / "page.html").read_text()
    return Template(text).substitute(body="\n".join(parts))


def _overview(run: Run, level: str, colours: dict[str, str]) -> str:
    """Format one card per backend, with the workloads that it wins."""
    contests = [entry for entry in run.contests() if entry[0].level == level]
    cards = []
    for name, verdicts in recommendations(contests).items():
        heading = "Use any: about equal" if name == EITHER else f"Use {name}"
        items = "".join(
            f"<li><span>{_keyword_first(v.contest.title)}</span>{v.lead}</li>"
            for v in sorted(verdicts, key=lambda v: v.contest.title)
        )
        cards.append(
            f"<section><h3 class=win style='background:{colours.get(name, '#777')}'>"
            f"{escape(heading)}</h3><ul>{items}</ul></section>"
        )
    warning = run.machine.get("warning")
    note = f" Note that {escape(warning)}." if warning else ""
    return (
        f"<div class=cards>{''.join(cards)}</div><p class=dim>Longer bars are better; "
        f"grey bars are for comparison only: raw- is an engine without revstore. "
        "YCSB is the Yahoo! Cloud Serving Benchmark. "
        f"Click a line for all metrics.{note}</p>"
    )


def _keyword_first(title: str) -> str:
    keyword, colon, rest = escape(title).partition(":")
    return f"<b>{keyword}</b>{colon}{rest}"


def _contest_details(
    contest: Contest, results: Sequence[Result], colours: dict[str, str]
) -> str:
    metric = contest.decided_by
    properties = metric_of(metric)
    measured = [result for result in results if result.median(metric)]
    medians = {result.subject: result.median(metric) or 0.0 for result in measured}
    best = (max if properties.more_is_better else min)(medians.values(), default=1.0)
    bars = []
    for name, value in medians.items():
        width = 100 * (value / best if properties.more_is_better else best / value)
        bars.append(
            f"<div class=bar>{escape(name)}<span><i style='width:{width:.0f}%;"
            f"background:{colours[name]}'></i></span><b>{show(metric, value)}</b></div>"
        )
    problems = "".join(
        f"<p class=dim>{escape(result.subject)}: {escape(result.problem)}</p>"
        for result in results
        if result.problem
    )
    workload = f"<pre>{escape(contest.workload)}</pre>" if contest.workload else ""
    return (
        f"<details class=contest><summary><span class=title>{escape(contest.title)}"
        f"</span>{_badge(contest, results, colours)}<div class=bars>"
        f"<small>{properties.title}:</small>{''.join(bars)}</div></summary>"
        f"{_table(details(contest, measured))}{problems}{workload}</details>"
    )


def _badge(contest: Contest, results: Sequence[Result], colours: dict[str, str]) -> str:
    verdict = find_winner(contest, candidates(results))
    if verdict is None:
        return "<span class='win even'>no results</span>"
    if len(verdict.winners) > 1:
        names = (
            escape(" or ".join(verdict.winners)) if verdict.has_enough_rounds else "?"
        )
        note = (
            "no significant difference"
            if verdict.has_enough_rounds
            else "too few rounds"
        )
        return f"<span class='win even'>{names}<small>{note}</small></span>"
    (name,) = verdict.winners
    lead = f"{verdict.lead} better" if verdict.ratio else "only result"
    return (
        f"<span class=win style='background:{colours[name]}'>{escape(name)}"
        f"<small>{lead}</small></span>"
    )


def _table(rows: Sequence[Row]) -> str:
    heading, *rest = rows
    lines = ["<tr>" + "".join(f"<th>{escape(cell)}</th>" for cell in heading) + "</tr>"]
    lines += [
        "<tr>" + "".join(f"<td>{escape(str(cell))}</td>" for cell in row) + "</tr>"
        for row in rest
    ]
    return f"<table>{''.join(lines)}</table>"
