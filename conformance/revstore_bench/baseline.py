"""Checks a run against an earlier one, for ``report --baseline``.

The rounds of a run do not show how much whole runs differ: the machine's speed drifts,
and so does a store's layout. So a change counts only if its whole confidence interval
lies beyond a margin for that drift.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from revstore_bench import likeness, two_runs
from revstore_bench.metrics import get_metric
from revstore_bench.results import Result, Run
from revstore_bench.statistics import FALSE_POSITIVE_RATE
from revstore_bench.tables import metric_names

THRESHOLD = 0.20
"""Whole runs on a virtual machine often differ by more than 10%."""
MAIN_METRICS = ("rate", "cpu_us", "cpu_s", "seconds")
LATENCIES = ("p50_us", "p99_us", "p999_us", "max_us", "get_p50_us", "get_p99_us")
SIDE_MARGIN = 0.5
"""The least margin of the other metrics, which vary more between runs."""
CONDITIONS = ("offered", "measured_s", "generator_us")
"""These describe the measurement, not the subject."""
OFFERED_RATIO_MAX = 1.25
"""Latencies are compared only at about the same load."""
ROUND_RATIO_MAX = 2.0
ROUNDS_MIN = 2
LOSS_IN_DOUBT_MIN = 2.0
"""A deciding figure this many times beyond its margin fails even without proof."""


class Change(msgspec.Struct, frozen=True):
    """A figure that has changed beyond doubt."""

    workload: str
    level: str
    subject: str
    metric: str
    before: float
    now: float
    low: float
    """The interval of ``now / before``."""
    high: float
    is_worse: bool


class Remark(msgspec.Struct, frozen=True):
    """Something to know about one subject in one comparison."""

    workload: str
    level: str
    subject: str
    text: str


class Check(msgspec.Struct):
    """The outcome of comparing two runs."""

    threshold: float
    false_positive_rate: float = FALSE_POSITIVE_RATE
    compared: int = 0
    """The number of figures that were tested."""
    changes: list[Change] = []
    problems: list[Remark] = []
    """The subjects that failed, are missing, or could not be checked."""
    remarks: list[Remark] = []
    """The limits of the check; they do not fail it."""

    @property
    def regressions(self) -> list[Change]:
        return [change for change in self.changes if change.is_worse]

    @property
    def passed(self) -> bool:
        return not self.regressions and not self.problems


class _Figure(msgspec.Struct, frozen=True):
    """One metric of one subject, in both runs."""

    before: Result
    now: Result
    metric: str
    margin: float
    """The ratio between the runs that drift can explain."""

    @property
    def is_deciding(self) -> bool:
        return self.metric == self.now.comparison.decided_by


def check(
    old: Run, new: Run, threshold: float = THRESHOLD, allow_unlike: bool = False
) -> Check:
    """Compare each subject's figures with its earlier ones.

    If equal subjects drift by less than the margins, the whole check finds a change
    with a probability of at most ``FALSE_POSITIVE_RATE``.
    """
    outcome = Check(threshold)
    figures: list[_Figure] = []
    alike = []
    for before, now in _match(old, new, outcome):
        machines = old.machine_of(before), new.machine_of(now)
        unlike = likeness.of_results(before, now) + likeness.of_machines(*machines)
        if unlike and not allow_unlike:
            text = f"not compared, because the runs differ in {'; '.join(unlike)}"
            outcome.problems.append(_remark(now, text))
            continue
        texts = [f"compared, although the runs differ in {each}" for each in unlike]
        texts += _circumstances(before, now, *machines)
        if _round_ratio(old, new, now) > ROUND_RATIO_MAX:
            texts.append(
                "the rounds differ in length, which affects writes; see --minutes"
            )
        outcome.remarks += [_remark(now, text) for text in texts]
        figures += _figures(before, now, threshold)
        alike.append((before, now))
    outcome.compared = len(figures)
    for is_deciding in (True, False):
        # The few figures that decide a workload get a third of the risk, and so do all
        # others. The rest is a reserve, because the intervals are approximate.
        group = [figure for figure in figures if figure.is_deciding is is_deciding]
        for figure in group:
            if change := _change(figure, FALSE_POSITIVE_RATE / 3 / len(group)):
                outcome.changes.append(change)
    outcome.problems += _losses_in_doubt(alike, outcome)
    if not outcome.compared and outcome.passed:
        outcome.problems.append(Remark("", "", "", "no figure had enough rounds"))
    return outcome


def _losses_in_doubt(
    pairs: Sequence[tuple[Result, Result]], outcome: Check
) -> list[Remark]:
    """Return the large losses that the rounds are too few or too uneven to prove."""
    proven = {(c.workload, c.level, c.subject, c.metric) for c in outcome.changes}
    loss_min = LOSS_IN_DOUBT_MIN * (1 + outcome.threshold)
    remarks = []
    for before, now in pairs:
        comparison = now.comparison
        metric = comparison.decided_by
        earlier, later = before.overall(metric), now.overall(metric)
        if (comparison.name, comparison.level, now.subject, metric) in proven:
            continue
        if not earlier or not later:
            continue
        loss = (
            earlier / later if get_metric(metric).higher_is_better else later / earlier
        )
        if loss >= loss_min:
            text = f"seems {loss:.1f} times worse; increase --minutes to be certain"
            remarks.append(_remark(now, text))
    return remarks


def _match(old: Run, new: Run, outcome: Check) -> list[tuple[Result, Result]]:
    """Return the subjects that both runs measured, and note all others."""
    earlier = {result.key: result for result in old.results}
    later = {result.key: result for result in new.results}
    pairs = []
    for key, result in (earlier | later).items():
        before, now = earlier.get(key), later.get(key)
        if now is None:
            outcome.problems.append(_remark(result, "missing from the new run"))
        elif not _is_sound(now):
            text = f"failed: {now.problem}" if now.problem else "has no samples"
            outcome.problems.append(_remark(now, text))
        elif before is None or not _is_sound(before):
            outcome.remarks.append(_remark(now, "the baseline has no result for it"))
        else:
            pairs.append((before, now))
    if not pairs and not outcome.problems:
        outcome.problems.append(Remark("", "", "", "the runs have nothing in common"))
    return pairs


def _is_sound(result: Result) -> bool:
    return not result.problem and bool(result.values(result.comparison.decided_by))


def _remark(result: Result, text: str) -> Remark:
    return Remark(result.comparison.name, result.comparison.level, result.subject, text)


def _circumstances(
    before: Result, now: Result, old: dict[str, str], new: dict[str, str]
) -> Iterator[str]:
    """Yield what limits the comparison of a subject, or may explain a change."""
    if not _is_testable(before, now, now.comparison.decided_by):
        yield "one round cannot show a change; increase --minutes"
    if not _has_same_load(before, now):
        yield "latencies are not compared, because the offered load differs"
    for name, machine in ("baseline", old), ("new run", new):
        if "warning" in machine:
            yield f"during the {name}, {machine['warning']}"
    earlier = {each.role: each for each in before.software}
    for each in now.software:
        previous = earlier.get(each.role, each)
        if previous.version != each.version:
            yield f"{each.name} had {previous.version}, and now has {each.version}"
        if previous.options != each.options:
            yield f"the options of {each.name} have changed"
    for key in ("system", "python", "kernels"):
        if old.get(key) != new.get(key):
            yield f"{key} was {old.get(key, '-')}, and is now {new.get(key, '-')}"


def _round_ratio(old: Run, new: Run, result: Result) -> float:
    """Return how much longer the rounds of a result's comparison were in one run."""
    lengths = [
        sum(
            r.typical("measured_s") or 0
            for r in run.results
            if r.key[:2] == result.key[:2]
        )
        for run in (old, new)
    ]
    return max(lengths) / min(lengths) if min(lengths) else 1.0


def _has_same_load(before: Result, now: Result) -> bool:
    rates = [result.typical("offered") or 0.0 for result in (before, now)]
    return max(rates) <= OFFERED_RATIO_MAX * min(rates)


def _is_testable(before: Result, now: Result, metric: str) -> bool:
    return all(len(_positive(r.values(metric))) >= ROUNDS_MIN for r in (before, now))


def _positive(values: Sequence[float]) -> list[float]:
    return [value for value in values if value > 0]


def _figures(before: Result, now: Result, threshold: float) -> Iterator[_Figure]:
    skipped = CONDITIONS if _has_same_load(before, now) else CONDITIONS + LATENCIES
    for metric in metric_names([now]):
        kind = metric.partition(" during ")[0]
        if kind not in skipped and _is_testable(before, now, metric):
            is_main = kind in MAIN_METRICS or metric == now.comparison.decided_by
            margin = threshold if is_main else max(threshold, SIDE_MARGIN)
            yield _Figure(before, now, metric, 1 + margin)


def _change(figure: _Figure, risk: float) -> Change | None:
    metric = figure.metric
    before, now = figure.before.overall(metric), figure.now.overall(metric)
    if not before or not now:
        return None
    earlier = _positive(figure.before.values(metric))
    later = _positive(figure.now.values(metric))
    low, high = two_runs.interval(later, earlier, risk)
    # The interval is that of a typical round, but a maximum or a mean covers all rounds.
    # If the two disagree, nothing is certain.
    low = min(low, now / before)
    high = max(high, now / before)
    if low <= figure.margin and high >= 1 / figure.margin:
        return None
    comparison = figure.now.comparison
    is_worse = (now > before) is not get_metric(metric).higher_is_better
    place = comparison.name, comparison.level, figure.now.subject
    return Change(*place, metric, before, now, low, high, is_worse)
