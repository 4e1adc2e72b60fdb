"""Writes results as a guide: the backend to choose, a table, and plots of stalls."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

import click

from revstore.errors import UsageError
from revstore_bench import disks, findings, overview, plots, setting
from revstore_bench.answer import answer
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Comparisons, Result, Run
from revstore_bench.runner import DISTURBED
from revstore_bench.sections import Section, code, escape, to_markdown, to_text
from revstore_bench.tables import Row, markdown
from revstore_bench.verdict import COSTS, NOT_MEASURED, Choice, candidates, choose

FLAWS = (DISTURBED, NOT_MEASURED)
NO_VERDICT = "no verdict"
COLUMNS = ("workload", "data", "backend", "speed", "lead", "disk space", "memory")
LEGEND = """\
The backend to choose is in bold.
Its lead is a factor over the next best, with the 98 % confidence interval.
A lead under 10 % is a tie, which disk space, disk wear or memory decides, in that order.
A speed counts keys, or calls for ranges.
Disk space includes the write-ahead log, and memory excludes mapped files.
"""
STALLS = """\
### Stalls

An average hides stalls, so here is the workload with the slowest call on each disk.
A stall is a dip on the left, or a peak on the right.
All backends make the same calls, so a faster one has a shorter line on the left.
"""
FULL_FIGURES = "`revstore bench report FILE --html page.html` shows all figures of a result file.\n"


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
        click.echo(to_text([overview.section(run)]), err=quiet)
        raise
    images = plots.draw(run)
    (folder if images else path.parent).mkdir(parents=True, exist_ok=True)
    for name, image in images.items():
        (folder / name).write_text(image, encoding="utf-8")
    path.write_text(text, encoding="utf-8")
    click.echo(f"wrote {path}", err=quiet)


def render(run: Run, folder: str, baseline: Sequence[Section] = ()) -> str:
    """Return the page. Raises UsageError if the run was disturbed or is incomplete."""
    parts = [
        "# Choose a backend\n",
        "## The answer\n",
        f"{answer(run)}\n",
        evidence(run, folder),
        to_markdown([findings.pairs(run), findings.warnings(run), *baseline]),
        "## How it was measured\n",
        FULL_FIGURES,
        to_markdown(setting.sections(run)),
    ]
    return "\n".join(filter(None, parts))


def evidence(run: Run, folder: str) -> str:
    """Return the table behind the answer, and links to the plots in ``folder``.

    Raises UsageError if the run was disturbed or is incomplete.
    """
    if flaws := list(_flaws(run)):
        advice = "repeat the run on an idle machine, with enough --minutes"
        raise UsageError("\n  ".join([f"no guide was written; {advice}:", *flaws]))
    parts = ["### The measurements\n", LEGEND, markdown(_table(run))]
    if plan := plots.plan(run):
        parts.append(STALLS)
    for name, (title, _) in plan.items():
        parts.append(f"![{escape(title)}]({folder}/{name})\n")
    return "\n".join(parts)


def _flaws(run: Run) -> Iterator[str]:
    is_monitored = all(result.comparison.size for result in run.results)
    if "other work" in run.machine.get("warning", "") and not is_monitored:
        yield run.machine["warning"]
    yield from (f"{k}: {v}" for k, v in run.machine.items() if k in FLAWS)
    for comparison, results in run.comparisons():
        if problems := [r for r in candidates(results) if r.problem or not r.samples]:
            yield f"{comparison.name}: {problems[0].problem or 'no samples'}"


def _table(run: Run) -> list[Row]:
    """Return a row for each subject of each comparison, under a row for its disk."""
    table: list[Row] = [COLUMNS]
    for disk, each in run.by_disk().items():
        table.append([f"**On {disks.describe(disk)}**", *[""] * len(COLUMNS[1:])])
        for comparison, results in _by_workload(each.comparisons()):
            table += _rows(comparison, results)
    return table


def _by_workload(comparisons: Comparisons) -> Comparisons:
    """Bring the sizes of each workload together."""
    titles = [comparison.workload_title for comparison, _ in comparisons]
    return sorted(comparisons, key=lambda each: titles.index(each[0].workload_title))


def _rows(comparison: Comparison, results: Sequence[Result]) -> Iterator[Row]:
    choice = choose(candidates(results))
    head = [escape(comparison.workload_title), comparison.size]
    for result in results:
        name = code(result.subject)
        lead = ""
        if choice is None and result is results[0]:
            lead = NO_VERDICT
        elif choice and choice.subject == result.subject:
            name = f"**{name}**"
            lead = _describe(choice)
        costs = [result.format("disk_mb"), result.format("memory_mb")]
        yield [*head, name, _speed(result), lead, *costs]
        head = ["", ""]


def _speed(result: Result) -> str:
    """Return the figure that decides, and its name unless it is the throughput."""
    metric = result.comparison.decided_by
    figure = result.format(metric)
    return figure if metric == "rate" else f"{get_metric(metric).title}: {figure}"


def _describe(choice: Choice) -> str:
    if not choice.is_tie:
        return str(choice.ratio or "")
    if not choice.cost:
        return f"a tie at {choice.ratio}"
    return f"less {COSTS[choice.cost]}, in a tie at {choice.ratio}"
