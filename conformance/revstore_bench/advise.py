"""Recommends a backend and its settings for a workload, based on measurements."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from revstore.plugin.manager import PluginManager
from revstore_bench import tables
from revstore_bench.comparisons import WorkloadBenchmark
from revstore_bench.results import Result, format_metric, get_metric
from revstore_bench.runner import run_all
from revstore_bench.subjects import parse_subject, parse_subjects
from revstore_bench.verdict import Verdict, find_winner
from revstore_bench.workload import Workload

LARGER_BATCHES = "backend-batch-limit=200000,backend-batch-interval=5s"
"""Fewer, larger backend writes. The WAL is still synced."""
TIE_BREAKERS = ("disk_mb", "memory_mb")
"""Metrics that break a throughput tie, in order."""
TIE_BREAK_RATIO_MIN = 1.25
DEFAULT_QUOTA_BYTES = 2 << 30
SPACE_AMPLIFICATION = 4
"""Bytes of quota needed per byte of user data."""


def recommend(
    workload: Workload,
    backends: Sequence[str],
    level: str,
    minutes: float,
    directory: Path | None,
) -> str:
    """Benchmark the backends; return a recommendation and a matching configuration."""

    def choose(names: Sequence[str]) -> tuple[str, str]:
        bench, subjects = (
            WorkloadBenchmark(workload, level),
            parse_subjects(names, level),
        )
        results = run_all([(bench, subjects)], minutes / 2, directory).results
        verdict = find_winner(results)
        if verdict is None:
            problems = "; ".join(f"{r.subject}: {r.problem}" for r in results)
            raise RuntimeError(f"no backend could be measured: {problems}")
        winner, reason = decide(verdict, results)
        table = tables.plain(tables.details(bench.comparison, results))
        # Results carry names without secrets; the next round needs the full text.
        winner = names[[subject.name for subject in subjects].index(winner)]
        return winner, f"    {reason}\n\n{table}"

    winner, evidence = choose(backends or _usable_backends())
    lines = [f"Backend: {parse_subject(winner).name}", evidence]
    if workload.writes:
        separator = "," if ":" in winner else ":"
        winner, evidence = choose([winner, f"{winner}{separator}{LARGER_BATCHES}"])
        lines += ["Settings:", evidence]
    config = parse_subject(winner).to_toml()
    size = workload.keys * (workload.key_bytes + workload.value_bytes)
    if (quota := size * SPACE_AMPLIFICATION) > DEFAULT_QUOTA_BYTES:
        config = config.replace("[server]", f"[server]\nquota-backend-bytes = {quota}")
    return "\n".join([*lines, "Server configuration:", "", config])


def _usable_backends() -> list[str]:
    plugins = PluginManager()
    return [
        plugin.name
        for plugin in plugins.all()
        if plugin.kind == "backend"
        and plugin.status == "ok"
        and plugins.find("backend", plugin.name).capabilities.persistent
    ]


def decide(verdict: Verdict, results: Sequence[Result]) -> tuple[str, str]:
    """Return the recommended subject and the reason for choosing it."""
    if len(verdict.winners) == 1:
        return verdict.winners[0], verdict.text
    tied = [result for result in results if result.subject in verdict.winners]
    for metric in TIE_BREAKERS:
        tied.sort(key=lambda result: result.median(metric) or 0.0)
        smallest, largest = (tied[end].median(metric) or 0.0 for end in (0, -1))
        if largest > TIE_BREAK_RATIO_MIN * smallest:
            name, title = tied[0].subject, get_metric(metric).title
            reason = f"{name} has the lowest {title}: {format_metric(metric, smallest)}"
            return name, f"{verdict.text}; {reason}"
    # The subject listed first is the default, or the one with simpler settings.
    first = next(r.subject for r in results if r.subject in verdict.winners)
    return first, f"{verdict.text}; any of them is a good choice"
