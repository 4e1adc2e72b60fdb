"""The sections of a report that say what was measured, and how."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from revstore.common.quantities import format_decimal_size
from revstore_bench import host, spread
from revstore_bench.metrics import format_metric, get_metric
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.sections import Section
from revstore_bench.tables import Row
from revstore_bench.verdict import LEAD_MIN, is_raw, join
from revstore_bench.workload import DEFAULTS

NOT_RECORDED = "not recorded"
METHOD = (
    "All contenders made the same calls, in alternating rounds.",
    "Throughput is that of calls made back to back. Latency is measured from each "
    "call's scheduled start, at the offered rate.",
    f"A lead is significant at 98% confidence, and at least {LEAD_MIN - 1:.0%}. The "
    "interval covers the variation between rounds, not that between stores or machines.",
    "A contender that is synced keeps every acknowledged write in a power failure, and "
    "is ranked only against others that do.",
)
STEADY = (
    "Each store was filled, overwritten twice at random and compacted before its first "
    "round, and stayed open between rounds unless the workload restarts it."
)
LIMITED = (
    "A limited disk is the local one behind Linux's throttle: it has a rented volume's "
    "limits, but not its network latency."
)
RAW = "The raw-* contenders are engines without revstore, shown as an upper bound."


def sections(run: Run) -> list[Section]:
    machines = run.machines.values() or [run.machine]
    commands = [each[host.COMMAND] for each in machines if host.COMMAND in each]
    return [
        Section("Command", commands=commands),
        Section("Contenders", table=_contenders(run)),
        Section("Workloads", list(_workload_notes(run)), _workloads(run)),
        Section("Machine", table=_machines(run)),
        Section("Method", list(_method(run))),
    ]


def _contenders(run: Run) -> list[Row]:
    """Return a row for each plugin; a contender recurs if files differ about it."""
    plugins: dict[tuple[str, str], dict[Row, None]] = {}
    for result in run.results:
        rows = plugins.setdefault((result.subject, result.durability), {})
        for each in result.software:
            plugin = f"{each.role} {each.name}"
            rows[plugin, each.version, each.options or "none"] = None
    table: list[Row] = [["contender", "durability", "plugin", "version", "options"]]
    for (subject, durability), rows in plugins.items():
        head = [subject, durability or NOT_RECORDED]
        for row in rows or [("-", "-", "-")]:
            table.append([*head, *row])
            head = ["", ""]
    # A file that lists no plugins has the versions among the machine's details.
    return table if any(plugins.values()) else [row[:2] for row in table]


def _workloads(run: Run) -> list[Row]:
    header = ["workload", "runs as", "data", "disk limits", "rounds", "time measured"]
    table: list[Row] = [[*header, "history", "file"]]
    for comparison, results in run.comparisons():
        measured = [result for result in results if result.samples]
        table.append(
            [
                comparison.name,
                comparison.level,
                describe_data(comparison),
                comparison.disk or "none",
                _span([str(n) for n in sorted(len(r.samples) for r in measured)]),
                _measured_time(measured),
                next((r.compaction for r in results if r.compaction), ""),
                results[0].source if len(run.machines) > 1 else "",
            ]
        )
    columns = [column for column in zip(*table, strict=True) if any(column[1:])]
    return list(zip(*columns, strict=True))


def describe_data(comparison: Comparison) -> str:
    """Return the number and the sizes of the keys and values before the first round."""
    if not comparison.workload:
        return comparison.size or "-"
    # Not through ``Workload``, whose rules may be stricter than when the file was made.
    given = tomllib.loads(comparison.workload)
    return "; ".join(map(_describe_keys, given.get("prefixes", [given])))


def _describe_keys(given: Mapping[str, Any]) -> str:
    keys, key_bytes, value_bytes = (
        given.get(name, DEFAULTS[name]) for name in ("keys", "key_bytes", "value_bytes")
    )
    total = round(keys * (spread.mean(key_bytes) + spread.mean(value_bytes)))
    sizes = f"keys of {_bytes(key_bytes)}, values of {_bytes(value_bytes)}"
    return f"{format_decimal_size(total)}: {keys:,} {sizes}"


def _bytes(sizes: int | dict[str, float]) -> str:
    mean = f"{spread.mean(sizes):,.0f} B"
    return mean if isinstance(sizes, int) else f"{mean} on average"


def _measured_time(results: Sequence[Result]) -> str:
    """Return the time for which each contender was making calls."""
    times = sorted(filter(None, map(_measured_s, results)))
    return _span([format_metric("measured_s", seconds) for seconds in times])


def _measured_s(result: Result) -> float:
    if seconds := result.overall("measured_s"):
        return seconds
    steps = [step for t in result.timelines for step in (*t.rates, *t.slowest_us)]
    return sum(seconds for seconds, _ in steps)


def _span(ordered: Sequence[str]) -> str:
    return " to ".join(dict.fromkeys([*ordered[:1], *ordered[-1:]])) or "-"


def _workload_notes(run: Run) -> Iterator[str]:
    """Yield each note once, after the workloads that it applies to."""
    names: dict[str, list[str]] = {}
    for comparison, results in run.comparisons():
        for note in workload_notes(comparison, results):
            names.setdefault(note, []).append(comparison.name)
    for note, workloads in names.items():
        yield f"{join(workloads)}: {note}"


def workload_notes(comparison: Comparison, results: Sequence[Result]) -> list[str]:
    """Return a workload's own notes, and the reasons for the figures that it lacks."""
    notes = list(tomllib.loads(comparison.workload).get("notes", []))
    if comparison.name.startswith("ycsb-") and not notes:
        notes.append("The file does not say how this differs from the published YCSB.")
    reasons = dict.fromkeys(item for r in results for item in r.left_out.items())
    return notes + [f"No {get_metric(m).title}: {reason}." for m, reason in reasons]


def _machines(run: Run) -> list[Row]:
    """Describe the machine; in a column for each file, if they differ."""
    sources = [r.source for each in run.by_disk().values() for r in each.results]
    machines = {name: run.machines.get(name, run.machine) for name in sources}
    if all(machine == run.machine for machine in machines.values()):
        machines = {"value": run.machine}
    keys = dict.fromkeys(key for machine in machines.values() for key in machine)
    keys.pop(host.COMMAND, None)
    rows = [[key, *(m.get(key, "-") for m in machines.values())] for key in keys]
    return [["property", *machines], *rows]


def _method(run: Run) -> Iterator[str]:
    yield from METHOD
    comparisons = [comparison for comparison, _ in run.comparisons()]
    if comparisons and all(each.is_steady or each.size for each in comparisons):
        yield STEADY
    yield from _checks([r for r in run.results if r.samples and not r.problem])
    if any(comparison.disk for comparison in comparisons):
        yield LIMITED
    if any(is_raw(result.subject) for result in run.results):
        yield RAW
    yield "Details are in the manual of the release that made the measurements."


def _checks(results: Sequence[Result]) -> Iterator[str]:
    """Say how the answers were checked. An old file or a stopped run lacks that check."""
    if not (checked := [r.checked_answers for r in results if r.checked_answers]):
        return
    scope = "each result"
    if unchecked := [r.comparison.name for r in results if not r.checked_answers]:
        scope += f", except for some or all in {join(list(dict.fromkeys(unchecked)))}"
    yield (
        f"Answers were checked by reading back at least {min(checked):,} keys for "
        f"{scope}. A contender with a wrong answer has failed."
    )
