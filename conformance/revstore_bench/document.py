"""Gives a report the form that ``report --json`` prints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from revstore_bench import findings, setting, verdict
from revstore_bench.baseline import Check
from revstore_bench.results import Comparison, Result, Run
from revstore_bench.standings import Standing, standings
from revstore_bench.tables import metric_names


def to_json(run: Run, check: Check | None) -> str:
    """Return the report; the open end of an interval is null."""
    document = {
        "baseline": check and {"passed": check.passed, **msgspec.structs.asdict(check)},
        "warnings": findings.warnings(run).lines,
        "workloads": [_workload(*each) for each in run.comparisons()],
        "machines": run.machines,
    }
    return msgspec.json.format(msgspec.json.encode(document)).decode()


def _workload(comparison: Comparison, results: Sequence[Result]) -> dict[str, Any]:
    found = verdict.find_winner(results)
    return {
        "name": comparison.name,
        "title": comparison.title,
        "level": comparison.level,
        "file": results[0].source,
        "data": setting.describe_data(comparison),
        "disk_limits": comparison.disk,
        "definition": comparison.workload,
        "notes": setting.workload_notes(comparison, results),
        "decided_by": comparison.decided_by,
        "verdict": found and found.text,
        "winners": found.winners if found and found.has_enough_rounds else [],
        "pairs": list(map(_pair, verdict.rank_pairs(results))),
        "results": list(map(_result, standings(results))),
    }


def _pair(pair: verdict.Pair) -> dict[str, Any]:
    return {
        "ahead": pair.ahead.subject,
        "behind": pair.behind.subject,
        "ratio": pair.ratio,
        "is_decided": pair.is_decided,
    }


def _result(standing: Standing) -> dict[str, Any]:
    result = standing.result
    return {
        "subject": result.subject,
        "durability": result.durability,
        "software": result.software,
        "problem": result.problem,
        "standing": standing.place,
        "best": standing.best and standing.best.subject,
        "ratio_to_best": standing.ratio,
        "rounds": len(result.samples),
        "latencies": result.latencies(),
        "curve": result.curve,
        "compaction": result.compaction,
        "checked_answers": result.checked_answers,
        "figures": {name: result.overall(name) for name in metric_names([result])},
    }
