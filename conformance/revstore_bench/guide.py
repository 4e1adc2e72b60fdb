"""Generates a guide such as ``docs/choosing-a-backend.md`` from results."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import resources
from itertools import groupby
from pathlib import Path
from string import Template
from urllib.parse import quote

import click

from revstore.errors import UsageError
from revstore_bench import disks, findings, plots, setting
from revstore_bench.answer import answer, release
from revstore_bench.metrics import PER_PUT, get_metric
from revstore_bench.results import Comparisons, Run
from revstore_bench.runner import DISTURBED
from revstore_bench.sections import Section, code, escape, to_markdown
from revstore_bench.tables import Row, markdown, plain, winner_table
from revstore_bench.verdict import COSTS, NOT_MEASURED, Choice, candidates, choose

FLAWS = (DISTURBED, NOT_MEASURED)
NO_VERDICT = "no verdict"
FIGURES_OF_SPEED = ("rate", "cpu_us", "offered", "p50_us", "p99_us", "max_us")
FIGURES_OF_COSTS = (*PER_PUT, *COSTS, "open_ms")
MEDIAN_PERCENTILES = (
    "These results have the median round's percentiles, and no plots over time."
)


def write(
    run: Run, path: Path, baseline: Sequence[Section] = (), quiet: bool = False
) -> None:
    """Write the page, and its plots into a folder of the same name.

    With ``quiet``, nothing is printed to the standard output.
    """
    folder = path.with_name(path.stem if path.suffix else f"{path.name}-plots")
    try:
        text = render(run, quote(folder.name), baseline)
    except UsageError:
        click.echo(plain(winner_table(run.comparisons())), err=quiet)
        raise
    images = plots.draw(run)
    (folder if images else path.parent).mkdir(parents=True, exist_ok=True)
    for name, image in images.items():
        (folder / name).write_text(image, encoding="utf-8")
    path.write_text(text, encoding="utf-8")
    click.echo(f"wrote {path}", err=quiet)


def render(run: Run, folder: str, baseline: Sequence[Section] = ()) -> str:
    """Return the page. Raises UsageError if the run was disturbed or is incomplete."""
    if flaws := list(_flaws(run)):
        advice = "repeat the run on an idle machine, with enough --minutes"
        raise UsageError("\n  ".join([f"no guide was written; {advice}:", *flaws]))
    decisions = []
    changes = []
    figures = []
    for disk, each in run.by_disk().items():
        heading = f"### On {disks.describe(disk)}{release(each)}\n\n"
        comparisons = each.comparisons()
        sizes = list(dict.fromkeys(comparison.size for comparison, _ in comparisons))
        decisions.append(heading + _decisions(comparisons, sizes))
        plan = plots.plan(each).items()
        images = [f"![{escape(title)}]({folder}/{name})" for name, (title, _) in plan]
        if parts := [*filter(None, ["\n".join(_turning_points(comparisons))]), *images]:
            changes.append(heading + "\n\n".join(parts) + "\n")
        tables = [_figures(comparisons, size) for size in sizes]
        has_timelines = any(result.timelines for result in each.results)
        notes = [] if has_timelines else [f"{MEDIAN_PERCENTILES}\n"]
        figures.append(heading + "\n".join([*notes, *tables]))
    remarks = [findings.pairs(run), findings.warnings(run), *baseline]
    template = (resources.files(__package__) / "guide.md.in").read_text()
    return Template(template).substitute(
        answer=answer(run),
        decisions="\n".join([*decisions, *filter(None, [to_markdown(remarks)])]),
        changes="\n".join(changes) or "These workloads do not show that.\n",
        figures="\n".join(figures),
        setting=to_markdown(setting.sections(run)),
    )


def _decisions(comparisons: Comparisons, sizes: Sequence[str]) -> str:
    decisions: dict[str, dict[str, str]] = {}
    for comparison, results in comparisons:
        cells = decisions.setdefault(escape(comparison.workload_title), {})
        choice = choose(candidates(results))
        cells[comparison.size] = _describe(choice) if choice else NO_VERDICT
    table: list[Row] = [["workload", *(size or "choice" for size in sizes)]]
    table += [[t, *(c.get(s, "-") for s in sizes)] for t, c in decisions.items()]
    return markdown(table)


def _flaws(run: Run) -> Iterator[str]:
    is_monitored = all(result.comparison.size for result in run.results)
    if "other work" in run.machine.get("warning", "") and not is_monitored:
        yield run.machine["warning"]
    yield from (f"{k}: {v}" for k, v in run.machine.items() if k in FLAWS)
    for comparison, results in run.comparisons():
        if problems := [r for r in candidates(results) if r.problem or not r.samples]:
            yield f"{comparison.name}: {problems[0].problem or 'no samples'}"


def _describe(choice: Choice) -> str:
    name = f"**{code(choice.subject)}**"
    if not choice.is_tie:
        return f"{name} {choice.ratio or ''}".rstrip()
    if not choice.cost:
        return f"tie, {choice.ratio}"
    ratio = choice.cost_ratio
    lead = ratio if ratio and ratio.low else f"{ratio.value if ratio else 0:.2f} x"
    return f"tie, {choice.ratio}; {name} by {COSTS[choice.cost]}, {lead}"


def _turning_points(comparisons: Comparisons) -> Iterator[str]:
    """Name the leader for each range of write shares, in one line per size."""
    for size, shares in plots.by_write_share(comparisons).items():
        words = {}
        for share, results in shares.items():
            if choice := choose(candidates(results)):
                words[share] = (
                    "a tie" if choice.is_tie else f"{code(choice.subject)} leads"
                )
            else:
                words[share] = NO_VERDICT
        parts = []
        for leader, group in groupby(words, words.__getitem__):
            first, *rest = group
            span = f"from {first} to {rest[-1]}" if rest else f"at {first}"
            parts.append(f"{leader} {span} %")
        yield f"- Share of writes, with {size}: {'; '.join(parts)}."


def _figures(comparisons: Comparisons, size: str) -> str:
    metrics = (*FIGURES_OF_SPEED, *FIGURES_OF_COSTS)
    rows: list[Row] = [["workload", "backend", *(get_metric(m).title for m in metrics)]]
    for comparison, results in comparisons:
        for result in results if comparison.size == size else ():
            title = escape(comparison.workload_title) if result is results[0] else ""
            cells = [result.format(m) for m in metrics]
            rows.append([title, code(result.subject), *cells])
    return f"#### {size or 'All workloads'}\n\n{markdown(rows)}"
