"""Recommends a backend and its settings for a workload, based on measurements."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions
from revstore.errors import RevstoreError, UsageError
from revstore.plugin.descriptors import options_to_try
from revstore.plugin.manager import PluginManager
from revstore_bench import advice_size, tables
from revstore_bench.advice_size import loading_s, space_bytes
from revstore_bench.advice_split import SplitAdvice, name_prefix, weigh_split
from revstore_bench.directories import choose_directory
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.lineup import line_up, obstacle
from revstore_bench.metrics import get_metric
from revstore_bench.results import Result, Run
from revstore_bench.runner import run_all
from revstore_bench.subjects import (
    EMBEDDED,
    LEVELS,
    Subject,
    backends_on_disk,
    parse_subjects,
)
from revstore_bench.verdict import (
    COSTS,
    NOT_MEASURED,
    choose,
    find_winner,
    is_reference,
    lead_over,
    rank_pairs,
)
from revstore_bench.volumes import Volumes
from revstore_bench.workload import Workload

LARGER_BATCHES = {"backend-batch-limit": "200000", "backend-batch-interval": "5s"}
"""Fewer, larger backend writes. The WAL is still synced."""
QUICK_STORE_S = 15
SLOW_STORE_S = 60
"""The time for a store's rounds. On a server or a limited disk, they outlast a flush."""
LOADING_SHARE = 1 / 3
"""The most of a given time that loading the backends with their defaults may take."""
OPTION_METRICS = ("rate", "p99_us", "cpu_us", "memory_mb", "disk_mb")
REACH = 2.0
"""A backend that is this many times behind is not expected to win with other options."""


class NoEvidenceError(RevstoreError):
    """The measurements do not support a recommendation; the message says why."""

    def __init__(self, message: str, measurements: str = "") -> None:
        super().__init__(message)
        self.measurements = measurements
        """A table of what was measured all the same."""


class Advisor:
    """Compares the backends as they are given, with other options, and by prefix.

    ``run`` collects the samples of all comparisons, whatever their outcome.
    """

    def __init__(
        self,
        workload: Workload,
        backends: Sequence[str],
        level: str,
        directory: Path | None = None,
        disk: Disk = LOCAL,
        volumes: Volumes | None = None,
        given: GivenOptions | None = None,
    ) -> None:
        names = list(dict.fromkeys(backends)) or backends_on_disk()
        if all(map(is_reference, names)):
            raise UsageError(
                f"{names[0]} is only for comparison; add another --backend"
            )
        self.workload = workload
        """The workload at the size that is measured."""
        self.run = Run({})
        # A tie goes to the first, so that it causes no conversion.
        self._subjects = sorted(
            parse_subjects(names, level, given=given),
            key=lambda s: s.backend != workload.runs_on,
        )
        # Before any measuring, so that a plugin's mistake costs no time.
        self._variants = {s.name: list(variants(s, workload)) for s in self._subjects}
        self._level = level
        self.directory = choose_directory(directory)
        self._disk = disk
        self._volumes = volumes
        self._members = max(1, LEVELS[level])
        self._end = 0.0
        self._store_s = 0.0
        """The time for loading and measuring one subject."""

    def choose_size(self, minutes: float | None) -> None:
        """Scale the workload down, if the time or the disk requires it."""
        stores = len(self._subjects) * self._members
        seconds = advice_size.LOADING_MAX_S / self._members
        if minutes is not None:
            seconds = 60 * minutes * LOADING_SHARE / stores
        self.workload = advice_size.fit(
            self.workload, seconds, self._free_bytes / stores
        )

    def usual_minutes(self) -> float:
        """Return the time in which all backends and options can be measured."""
        return self._store_count * (self._usual_rounds_s + self._loading_s) / 60

    def choose_backend(self, minutes: float) -> tuple[Subject, str]:
        """Return the best backend and the evidence; ``minutes`` is for all steps.

        Raises:
            NoEvidenceError: the measurements do not support a choice.
        """
        self._end = time.monotonic() + 60 * minutes
        # Fewer options are tried, rather than all of them too briefly.
        least_s = self._loading_s + self._usual_rounds_s / 2
        self._store_s = max(60 * minutes / self._store_count, least_s)
        # The backend matters most, so it may take the options' time too.
        planned = min(minutes, len(self._subjects) * self._store_s / 60)
        name, evidence = weigh(self._measure(self.workload, self._subjects, planned))
        return next(s for s in self._subjects if s.name == name), evidence

    def tune(self, best: Subject) -> tuple[Subject, str]:
        """Return the subject that leads ``best``, or else ``best``; and the evidence."""
        challengers, lines = self._find_challengers(best)
        left_s = self._left_s - self._split_s(best)
        by_space = self._free_bytes / space_bytes(self.workload) / self._members
        room = max(0, int(min(left_s / self._store_s + 0.5, by_space)) - 1)
        if skipped := challengers[room:]:
            names = "; ".join(subject.name for subject in skipped)
            lines.append(f"not tried, for lack of time (--minutes) or disk: {names}")
        table = ""
        if tried := challengers[:room]:
            load = self.workload
            title = f"{load.title or load.name}, with other options"
            load = replace(load, name=f"{load.name} options", title=title)
            planned_s = min(left_s, (1 + len(tried)) * self._store_s)
            run = self._measure(load, [best, *tried], planned_s / 60)
            name, reasons = weigh_options(run.results)
            best = next(subject for subject in (best, *tried) if subject.name == name)
            lines = reasons + lines
            table = _options_table(run.results) + _warning(run)
        return best, indent(lines or ["there are none to try"]) + f"\n{table}"

    def try_two_stores(self, best: Subject) -> SplitAdvice | None:
        """Measure each prefix alone; return None if there is nothing to divide."""
        load = self.workload
        if not (rivals := self._rivals(best)):
            return None
        subjects = [best, *rivals]
        if not self._split_s(best):
            return SplitAdvice("not measured, for lack of time (--minutes)")
        measured: list[Sequence[Result]] = []
        for number, prefix in enumerate(load.prefixes, 1):
            title = f"{load.title or load.name}, only {name_prefix(number, prefix)}"
            name = f"{load.name} prefix {number}"
            alone = replace(load.only(prefix), name=name, title=title)
            share_s = self._left_s / (len(load.prefixes) - len(measured))
            results = self._measure(alone, subjects, share_s / 60).results
            if not results or NOT_MEASURED in self.run.machine:
                return SplitAdvice("not finished in time (--minutes)")
            measured.append(results)
        return weigh_split(load.prefixes, measured)

    def _split_s(self, best: Subject) -> float:
        """Return the time to set aside for the prefixes; 0 if too little is left."""
        rivals = self._rivals(best)
        stores = len(self.workload.prefixes) * (1 + len(rivals)) if rivals else 0
        usual_s = stores * self._store_s
        return min(usual_s, self._left_s) if self._left_s >= usual_s / 2 else 0

    def _rivals(self, best: Subject) -> list[Subject]:
        """Return the subjects that a second store could use."""
        # Only rates add up over the prefixes.
        if len(self.workload.prefixes) < 2 or self.workload.decided_by != "rate":
            return []
        return [
            other
            for other in self._subjects
            if other.backend != best.backend
            and other.durability == best.durability
            and not is_reference(other.backend)
        ]

    def _find_challengers(self, best: Subject) -> tuple[list[Subject], list[str]]:
        """Return the subjects that may beat ``best``, and why others are left out."""
        challengers = []
        remarks = []
        results = {result.subject: result for result in self.run.results}
        for other in self._subjects:
            theirs = self._variants[other.name]
            if other is best or other.durability != best.durability or not theirs:
                continue
            lead = lead_over(results[best.name], results[other.name])
            if lead and lead.low > REACH:
                remarks.append(
                    f"not tried: the options of {other.name}, which is over "
                    f"{REACH:g} times behind"
                )
            else:
                challengers += theirs
        # Those come first, since a change of the backend matters most.
        challengers += self._variants[best.name]
        if self.workload.writes and best.options.keys().isdisjoint(LARGER_BATCHES):
            challengers.append(_with_options(best, LARGER_BATCHES))
        # The user may have named some of them.
        known = [(subject.backend, subject.options) for subject in self._subjects]
        unique = {s.name: s for s in challengers if (s.backend, s.options) not in known}
        return list(unique.values()), remarks

    def _measure(
        self, load: Workload, subjects: Sequence[Subject], minutes: float
    ) -> Run:
        if problem := obstacle(load, self._level):
            raise UsageError(problem)
        entries = line_up(
            subjects, [load], self._level, (), [self._disk], self._volumes
        )
        left = max(minutes, (self._end - time.monotonic()) / 60)
        run = run_all(entries, minutes, self.directory, limit_minutes=left)
        self.run.machine |= run.machine
        self.run.results += run.results
        return run

    @property
    def _left_s(self) -> float:
        was_stopped = NOT_MEASURED in self.run.machine
        return 0 if was_stopped else self._end - time.monotonic()

    @property
    def _store_count(self) -> int:
        """The most subjects that all comparisons can have together."""
        options = sum(map(len, self._variants.values())) + self.workload.writes
        # The winner is measured again, beside the options.
        count = len(self._subjects) + (options + 1 if options else 0)
        if any(map(self._rivals, self._subjects)):
            count += len(self.workload.prefixes) * len(self._subjects)
        return count

    @property
    def _usual_rounds_s(self) -> float:
        is_quick = self._level == EMBEDDED and not self._disk.is_limited
        return QUICK_STORE_S if is_quick or not self.workload.writes else SLOW_STORE_S

    @property
    def _loading_s(self) -> float:
        return loading_s(self.workload) * self._members

    @property
    def _free_bytes(self) -> int:
        return shutil.disk_usage(self.directory).free


def variants(subject: Subject, workload: Workload) -> Iterator[Subject]:
    """Yield the subject with each set of options that its plugin declares.

    Options that the user has chosen stay as they are.

    Raises:
        PluginError: a declared option is invalid.
    """
    if is_reference(subject.backend):
        return
    chosen = {name.replace("-", "_") for name in subject.options}
    for options in options_to_try(PluginManager().find("backend", subject.backend)):
        if workload.small_cache and any(n.endswith("cache_bytes") for n in options):
            continue  # The workload sets the size of the caches.
        if options and chosen.isdisjoint(options):
            yield _with_options(subject, options)


def _with_options(subject: Subject, options: Mapping[str, object]) -> Subject:
    texts = {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in options.items()
    }
    added = ",".join(f"{name}={text}" for name, text in texts.items())
    name = f"{subject.name}{',' if subject.options else ':'}{added}"
    return replace(subject, name=name, options=subject.options | texts)


def weigh(run: Run) -> tuple[str, str]:
    """Return the best subject of one comparison, and the evidence for it.

    Raises:
        NoEvidenceError: a subject failed, or there is neither a lead nor a tie.
    """
    results = run.results
    table = _warning(run)
    if any(result.samples for result in results):
        table = tables.plain(tables.details(results[0].comparison, results)) + table
    if problems := [f"{r.subject}: {r.problem}" for r in results if r.problem]:
        raise NoEvidenceError(f"a candidate failed ({'; '.join(problems)})", table)
    results = [result for result in results if not is_reference(result.subject)]
    verdict = find_winner(results)
    if verdict is None or not all(result.samples for result in results):
        raise NoEvidenceError("no round was completed", table)
    if (choice := choose(results)) is None:
        rounds = min(len(result.samples) for result in results)
        warning = run.machine.get("warning")
        raise NoEvidenceError(
            f"{rounds} rounds showed neither a lead nor a tie; increase --minutes"
            + (f", or use a quieter machine: {warning}" if warning else ""),
            table,
        )
    reason = verdict.text
    if choice.cost:
        reason += f"; {choice.subject} needs the least {COSTS[choice.cost]}"
    elif choice.is_tie:
        reason += "; any of them is a good choice"
    return (
        choice.subject,
        f"{indent([reason, *verdict.notes, *verdict.trade_offs])}\n{table}",
    )


def weigh_options(results: Sequence[Result]) -> tuple[str, list[str]]:
    """Return the subject to use and the reasons; the first stays unless one leads it."""
    usual = results[0]
    lines = [f"{r.subject} failed: {r.problem}" for r in results if r.problem]
    leads = [
        pair for pair in rank_pairs(results) if pair.behind is usual and pair.is_lead
    ]
    if not leads:
        verdict = find_winner(results)
        is_sure = verdict and verdict.has_enough_rounds
        doubt = "" if is_sure else ", but there were too few rounds; increase --minutes"
        return usual.subject, [f"none leads {usual.subject}{doubt}", *lines]
    # The pairs begin with the best subject.
    best = leads[0]
    verdict = find_winner([best.ahead, usual])
    trade_offs = verdict.trade_offs if verdict else []
    return best.ahead.subject, [str(best), *trade_offs, *lines]


def _options_table(results: Sequence[Result]) -> str:
    """Return a row for each subject, since their names are too long for columns."""
    metrics = dict.fromkeys([results[0].comparison.decided_by, *OPTION_METRICS])
    header = ["options", *(get_metric(metric).title for metric in metrics)]
    rows = [[result.subject, *map(result.format, metrics)] for result in results]
    return tables.plain([header, *rows])


def _warning(run: Run) -> str:
    return f"warning: {run.machine['warning']}\n" if "warning" in run.machine else ""


def indent(lines: Sequence[str]) -> str:
    return "".join(f"    {line}\n" for line in lines)
