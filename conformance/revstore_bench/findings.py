"""The sections of a report that qualify its verdicts, and those about a baseline."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from revstore_bench import likeness, verdict
from revstore_bench.baseline import SIDE_MARGIN, Change, Check, Remark
from revstore_bench.metrics import format_metric, get_metric
from revstore_bench.results import Result, Run
from revstore_bench.runner import DISTURBED
from revstore_bench.sections import Section
from revstore_bench.subjects import DURABLE
from revstore_bench.tables import Row

NUMBER = re.compile(r"\d+")


def warnings(run: Run) -> Section:
    """Return what a reader must know before trusting any verdict."""
    lines = list(_failures(run))
    lines += [
        f"{subject} may lose acknowledged writes in a power failure, and is not ranked "
        "against contenders that do not."
        for subject in dict.fromkeys(r.subject for r in run.results if _is_relaxed(r))
    ]
    lines += [f"{text}." for text in likeness.of_files(run)]
    lines += map(_sentence, _worst_of_each_kind(run.machine.get("warning", "")))
    if skipped := run.machine.get(verdict.NOT_MEASURED):
        lines.append(f"Not finished in time (see --minutes, --workload): {skipped}.")
    if disturbed := run.machine.get(DISTURBED):
        lines.append(_sentence(f"{DISTURBED}: {disturbed}"))
    return Section("Warnings", lines)


def _failures(run: Run) -> Iterator[str]:
    """Yield each of a contender's errors once, with the workloads that it ended."""
    workloads: dict[tuple[str, str], list[str]] = {}
    for result in run.results:
        if result.problem:
            key = result.subject, result.problem
            workloads.setdefault(key, []).append(result.comparison.name)
    for (subject, problem), names in workloads.items():
        yield f"{subject} failed during {verdict.join(names)}: {problem}"


def _worst_of_each_kind(warnings: str) -> list[str]:
    """Split the machines' warnings. Of those that differ in a number, keep the highest."""
    kinds: dict[str, list[str]] = {}
    for text in filter(None, warnings.split("; ")):
        kinds.setdefault(NUMBER.sub("", text), []).append(text)
    return [
        max(texts, key=lambda text: list(map(int, NUMBER.findall(text))))
        for texts in kinds.values()
    ]


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:]}."


def _is_relaxed(result: Result) -> bool:
    return result.durability not in (DURABLE, "")


def pairs(run: Run) -> Section:
    """Return the outcome for each two subjects, where a comparison has more."""
    table: list[Row] = [["workload", "outcome, with the 98% confidence interval"]]
    for comparison, results in run.comparisons():
        if len(results) > 2:
            outcomes = "\n".join(map(str, verdict.rank_pairs(results)))
            table += [[comparison.name, outcomes]] if outcomes else []
    return Section("Pair by pair", table=table)


def changes(check: Check, old: Run, new: Run) -> Section:
    """Return the changes since a baseline, ending with the check's outcome."""
    table: list[Row] = [["workload", "contender", "metric", "before", "now", "change"]]
    table += map(_change_row, check.changes)
    lines = [*_grouped(check.problems), *_grouped(check.remarks)]
    # Only a figure that has changed for certain can overturn a verdict.
    changed = {(change.level, change.workload) for change in check.changes}
    if results := [result for result in old.results if result.key[:2] in changed]:
        lines += verdict.contradiction_report(old.select(results), new).splitlines()
    side_margin = max(check.threshold, SIDE_MARGIN)
    lines.append(
        f"Figures compared: {check.compared}. A change counts if its whole interval is "
        f"beyond {check.threshold * 100:g}%, or {side_margin * 100:g}% for latency, "
        "memory and disk use. If equal stores drift by less than that between runs, at "
        f"most {check.false_positive_rate:.0%} of their reports show any change."
    )
    return Section("Changes since the baseline", [*lines, _outcome(check)], table)


def _outcome(check: Check) -> str:
    if check.passed:
        return "Passed: no significant change" + " for the worse" * bool(check.changes)
    counts = {
        "figures that are worse": len(check.regressions),
        "results that failed, are missing or cannot be compared": len(check.problems),
    }
    return "Failed: " + "; ".join(f"{k}: {n}" for k, n in counts.items() if n)


def _change_row(change: Change) -> Row:
    ratio = (
        f"{change.now / change.before:.2f} x ({change.low:.2f} to {change.high:.2f})"
    )
    return [
        change.workload,
        change.subject,
        get_metric(change.metric).title,
        format_metric(change.metric, change.before),
        format_metric(change.metric, change.now),
        f"{ratio}, {'worse' if change.is_worse else 'better'}",
    ]


def _grouped(remarks: Sequence[Remark]) -> Iterator[str]:
    """Yield each text once, after the subjects and workloads that it applies to."""
    groups: dict[str, dict[str, list[str]]] = {}
    for remark in remarks:
        subjects = groups.setdefault(remark.text, {})
        subjects.setdefault(remark.subject, []).append(remark.workload)
    for text, subjects in groups.items():
        by_workloads: dict[str, list[str]] = {}
        for subject, workloads in subjects.items():
            by_workloads.setdefault(", ".join(workloads), []).append(subject)
        for names, each in by_workloads.items():
            yield f"{verdict.join(each)} in {names}: {text}" if names else text
