"""Formats results as plain-text and Markdown tables."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import zip_longest
from math import inf
from textwrap import wrap

import msgspec

from revstore.cli import output
from revstore_bench.metrics import METRICS, PER_PUT, format_metric, get_metric
from revstore_bench.results import Comparison, Comparisons, Result, Run, subject_names
from revstore_bench.statistics import Ratio, paired_ratio
from revstore_bench.timeline import QUANTILES

KEY_METRICS = re.compile(r"rate|p99_us|cpu_|generator_us|seconds|lag|\S+ during")
"""The metrics that the target table shows even without a target."""

Row = Sequence[str]


def plain(rows: Sequence[Row], width: int = 0) -> str:
    """Format rows with aligned columns; the first row is the header.

    A cell may have several lines. Those longer than ``width`` are wrapped.
    """
    blocks = [[_lines(cell, width) for cell in row] for row in rows]
    lines: list[Row] = []
    is_tall = any(len(cell) > 1 for block in blocks[1:] for cell in block)
    for block in blocks:
        lines += zip_longest(*block, fillvalue="")
        if is_tall:
            lines.append([""] * len(block))
    return "".join(f"{line}\n" for line in output.table(lines[0], lines[1:]))


def _lines(cell: str, width: int) -> list[str]:
    lines = cell.split("\n")
    return [part for line in lines for part in wrap(line, width)] if width else lines


def markdown(rows: Sequence[Row]) -> str:
    header, *rest = rows
    rows = [header, ["---"] * len(header), *rest]
    cells = ([cell.replace("|", "\\|") for cell in row] for row in rows)
    return "".join(f"| {' | '.join(row)} |\n" for row in cells)


def _figures(results: Sequence[Result], metric: str, names: list[str]) -> list[str]:
    figures = {result.subject: result.overall(metric) for result in results}
    return [format_metric(metric, figures.get(name)) for name in names]


def metric_names(results: Sequence[Result], always: Sequence[str] = ()) -> list[str]:
    """Return the names of all metrics in the results, in the order of ``METRICS``."""
    names = {metric for r in results for sample in r.samples for metric in sample}
    # All rounds together may have enough calls for a percentile that none has alone.
    names |= {name for name in QUANTILES if any(r.overall(name) for r in results)}
    names |= set(always)
    order = list(METRICS)
    return sorted(names, key=lambda name: (order.index(name.split()[0]), name))


def details(comparison: Comparison, results: Sequence[Result]) -> list[Row]:
    names = metric_names(results, PER_PUT if comparison.workload else ())
    rows = [[get_metric(m).title, *(r.format(m) for r in results)] for m in names]
    return [[comparison.title, *(result.subject for result in results)], *rows]


def calibration_report(run: Run) -> str:
    """Compare two identical subjects and a deliberately slower third."""
    rows: list[Row] = [["workload", "rounds", "second / first", "slower / first"]]
    false_positives: list[bool] = []
    for comparison, (first, second, slower) in run.comparisons():
        for metric in metric_names([first]):
            ratio = subject_ratio([second, first], metric)
            if ratio and ratio.high < inf:
                false_positives.append(ratio.differs)
        pair = [subject_ratio([r, first], "rate") for r in (second, slower)]
        row = [f"{r.value:.2f}{' significant' * r.differs}" if r else "-" for r in pair]
        rows.append([comparison.name, str(len(first.samples)), *row])
    return (
        f"Throughput:\n{plain(rows)}\nThe two identical stores differ in "
        f"{sum(false_positives)} of {len(false_positives)} metrics; up to 5% is normal."
    )


class Target(msgspec.Struct, frozen=True):
    """A bound on one subject's metric, or on the ratio between two subjects."""

    comparison: str
    metric: str = "rate"
    at_least: float = 0.0
    at_most: float = float("inf")
    subject: str = ""
    """Subject to check; if empty, the ratio of the first subject to the second."""
    baseline: str = ""
    """Another comparison; if set, the bound is on the ratio to its ``subject``."""

    def text(self) -> str:
        sign, bound = (">=", self.at_least) if self.at_least else ("<=", self.at_most)
        if self.baseline:
            return f"{self.subject} {sign} {bound:g} x {self.baseline}"
        if self.subject:
            return f"{self.subject} {sign} {format_metric(self.metric, bound)}"
        return f"{sign} {bound:g} x"

    def status(self, results: Sequence[Result], comparisons: Comparisons = ()) -> str:
        figures = {result.subject: result.overall(self.metric) for result in results}
        ratio = _reported_ratio(results, self.metric)
        value = figures.get(self.subject) if self.subject else ratio
        unit = self._baseline_figure(comparisons) if self.baseline else 1.0
        if value is None or not unit:
            return "NO RESULT"
        return "yes" if self.at_least <= value / unit <= self.at_most else "NO"

    def _baseline_figure(self, comparisons: Comparisons) -> float | None:
        for comparison, results in comparisons:
            for result in results:
                if comparison.name == self.baseline and result.subject == self.subject:
                    return result.overall(self.metric)
        return None


def target_table(comparisons: Comparisons, targets: Sequence[Target]) -> list[Row]:
    """Return one row per metric, with the ratio of the first two subjects."""
    names = subject_names([result for _, results in comparisons for result in results])
    rows: list[Row] = [["workload", *names, "ratio", "target", "met"]]
    # A target for a size that was not run would only add noise.
    applicable = [t for t in targets if not t.baseline or t.subject in names]
    for comparison, results in comparisons:
        for metric in metric_names(results):
            key = (comparison.name, metric)
            title = comparison.title
            matching = [t for t in applicable if (t.comparison, t.metric) == key]
            if metric != comparison.decided_by or " during " in metric:
                if not matching and not KEY_METRICS.match(metric):
                    continue
                title += f": {get_metric(metric).title}"
            ratio = _reported_ratio(results, metric)
            ratio_text = f"{ratio:.2f} x" if ratio else ""
            cells = [title, *_figures(results, metric, names), ratio_text]
            checks = [[t.text(), t.status(results, comparisons)] for t in matching]
            rows += [cells + check for check in checks or [["", ""]]]
        for result in results:
            if result.problem:
                title = f"{result.subject}: {result.problem[:80]}"
                rows.append([title, *[""] * (len(names) + 2), "NO RESULT"])
    return rows


def _reported_ratio(results: Sequence[Result], metric: str) -> float | None:
    """Return the first subject's ratio to the second, as the figures shown imply it."""
    if all(result.overall(metric) == result.typical(metric) for result in results[:2]):
        ratio = subject_ratio(results, metric)
        return ratio.value if ratio else None
    first, second, *_ = [*(result.overall(metric) for result in results), None]
    return first / second if first and second else None


def subject_ratio(results: Sequence[Result], metric: str) -> Ratio | None:
    """Return the ratio of the first subject to the second."""
    if len(results) < 2:
        return None
    return paired_ratio(results[0].values(metric), results[1].values(metric))
