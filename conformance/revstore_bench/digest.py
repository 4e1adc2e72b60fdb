"""Gives a report the forms that hold only text: for a terminal, and as Markdown."""

from __future__ import annotations

from collections.abc import Sequence

from revstore_bench import findings, latency_tables, overview, setting
from revstore_bench.results import Run
from revstore_bench.sections import Section, to_markdown, to_text


def opening(run: Run) -> str:
    """Return the table of workloads by contenders, and the warnings below it."""
    return to_text([overview.section(run), findings.warnings(run)])


def as_text(run: Run, changes: Sequence[Section] = ()) -> str:
    # A check's outcome comes last, where the log of a CI job is read.
    return f"{opening(run)}\n{to_text([*_details(run), *changes])}"


def as_markdown(run: Run, changes: Sequence[Section] = ()) -> str:
    table = overview.section(run, describes=True)
    return to_markdown([table, findings.warnings(run), *changes, *_details(run)])


def _details(run: Run) -> list[Section]:
    return [
        latency_tables.by_kind(run),
        latency_tables.by_rate(run),
        findings.pairs(run),
        *setting.sections(run),
    ]
