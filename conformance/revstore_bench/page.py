"""Renders the results as a self-contained HTML page."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape
from importlib import resources
from string import Template
from urllib.parse import quote

from revstore.errors import UsageError
from revstore_bench import (
    findings,
    host,
    latency_tables,
    markup,
    overview,
    page_overview,
    plots,
    rate_plot,
    setting,
)
from revstore_bench.colors import Colors, assign
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.sections import Section
from revstore_bench.tables import details
from revstore_bench.verdict import find_winner, rank_pairs

MACHINE_FACTS = {
    "processor": "{}",
    "memory": "{} of memory",
    host.FILE_SYSTEM: "{}",
    host.SYNC: "{} per sync",
    "revstore": "revstore {}",
    "measured": "{}",
}
SAFE_IN_URL = ' "(),/;='
"""Escaping these too would almost double the size of the page."""
DETAILS = "Open a workload for all its figures, each pair's outcome, and its stalls."
PAIRS = "A lead is a factor over the other contender, with its 98% confidence interval."
OVER_TIME = (
    "A stall is a dip on the left, or a peak on the right. All stores make the same "
    "calls, so a faster one has a shorter line on the left."
)


def render(run: Run, changes: Sequence[Section] = ()) -> str:
    """Render the table of workloads by contenders, its warnings, and the details."""
    colors = assign(run)
    table = overview.build(run)
    parts = [
        _subtitle(run, list(table.groups)),
        page_overview.render(table, colors),
        _warnings(findings.warnings(run).lines),
        *(markup.section(section, "h2") for section in changes),
        _curves(run, colors),
        _latencies(run, colors),
    ]
    if summaries := plots.summaries(run):
        parts += ["<h2>Across workloads</h2>", _images(summaries.values())]
    parts += ["<h2>Measurements</h2>", markup.caption(DETAILS)]
    parts += [_details(*each, colors) for each in run.comparisons()]
    parts.append("<h2>How it was measured</h2>")
    parts += [markup.section(each, "h3") for each in setting.sections(run) if each]
    text = (resources.files(__package__) / "page.html").read_text()
    return Template(text).substitute(body="\n".join(parts))


def _subtitle(run: Run, headings: Sequence[str]) -> str:
    """Say in one line how the stores ran, and on which machine."""
    facts = list(headings) if len(headings) == 1 else []
    facts += [
        text.format(run.machine[key])
        for key, text in MACHINE_FACTS.items()
        # Several files' machines are described in a table at the end.
        if len({machine.get(key) for machine in run.machines.values()}) <= 1
        and key in run.machine
    ]
    return f"<p class=subtitle>{' &middot; '.join(map(escape, facts))}</p>"


def _warnings(lines: Sequence[str]) -> str:
    text = "".join(f"<p>{escape(line)}</p>" for line in lines)
    return text and f"<div class=warnings>{text}</div>"


def _curves(run: Run, colors: Colors) -> str:
    figures = latency_tables.by_rate(run)
    if not figures:
        return ""
    curves = [latency_tables.with_curves(results) for _, results in run.comparisons()]
    images = _images((rate_plot.plot(each, colors) for each in curves if each), "panel")
    caption = markup.caption(rate_plot.CAPTION, latency_tables.ABOVE_THROUGHPUT)
    return (
        f"<h2>{figures.title}</h2>{caption}"
        f"<div class=panels>{images}</div><details><summary>As a table</summary>"
        f"{markup.table(figures.table, 'figures', {})}</details>"
    )


def _latencies(run: Run, colors: Colors) -> str:
    figures = latency_tables.by_kind(run)
    if not figures:
        return ""
    table = markup.table(figures.table, "figures latency", colors)
    return f"<h2>{figures.title}</h2>{markup.caption(*figures.lines)}{table}"


def _images(wanted: Iterable[plots.Plot], style: str = "wide") -> str:
    try:
        images = [(plot[0], plots.to_svg(plot, is_for_page=True)) for plot in wanted]
    except UsageError as exc:  # The page is useful without them.
        return markup.caption(str(exc))
    return "".join(
        f"<figure class={style}><figcaption>{escape(title)}</figcaption>"
        f"<img alt='{escape(title)}' "
        f"src='data:image/svg+xml,{quote(image, SAFE_IN_URL)}'></figure>"
        for title, image in images
    )


def _details(comparison: Comparison, results: Sequence[Result], colors: Colors) -> str:
    found = find_winner(results)
    parts = [
        f"<summary>{escape(comparison.title)}"
        f"<small>{escape(found.text if found else 'no results')}</small></summary>"
    ]
    if sound := [result for result in results if result.samples and not result.problem]:
        _, *figures = details(comparison, sound)
        header = ["", *(result.subject for result in sound)]
        parts.append(markup.table([header, *figures], "figures", colors))
    if pairs := rank_pairs(results):
        parts += [markup.caption(PAIRS), markup.bullets(list(map(str, pairs)))]
    if any(result.timelines for result in results):
        parts += [
            _images([plots.over_time(results, colors)]),
            markup.caption(OVER_TIME),
        ]
    if comparison.workload:
        parts.append(f"<pre>{escape(comparison.workload)}</pre>")
    return f"<details>{''.join(parts)}</details>"
