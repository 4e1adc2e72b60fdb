"""Recommends a backend and its settings for a workload, based on measurements."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from revstore.errors import RevstoreError, UsageError
from revstore_bench import tables
from revstore_bench.aged import AgedBenchmark
from revstore_bench.disks import LOCAL, Disk, describe
from revstore_bench.results import Run
from revstore_bench.runner import run_all
from revstore_bench.subjects import (
    CLUSTER,
    EMBEDDED,
    SERVER,
    backends_on_disk,
    parse_subject,
    parse_subjects,
)
from revstore_bench.verdict import COSTS, choose, find_winner, is_reference
from revstore_bench.volumes import Volumes
from revstore_bench.workload import Workload

LARGER_BATCHES = "backend-batch-limit=200000,backend-batch-interval=5s"
"""Fewer, larger backend writes. The WAL is still synced."""
DEFAULT_QUOTA_BYTES = 2 << 30
SPACE_AMPLIFICATION = 4
"""Bytes of quota needed per byte of user data."""
STORES = {
    EMBEDDED: "embedded stores",
    SERVER: "servers",
    CLUSTER: "three-member clusters",
}


class NoEvidenceError(RevstoreError):
    """The measurements do not support a recommendation; the message says why."""

    def __init__(self, message: str, measurements: str = "") -> None:
        super().__init__(message)
        self.measurements = measurements
        """A table of what was measured all the same."""


def recommend(
    workload: Workload,
    backends: Sequence[str],
    level: str,
    minutes: float,
    directory: Path | None,
    disk: Disk = LOCAL,
    volumes: Volumes | None = None,
) -> str:
    """Benchmark the backends; return a recommendation and a matching configuration.

    Raises:
        NoEvidenceError: the measurements do not support a choice of backend.
    """
    end = time.monotonic() + 60 * minutes

    def race(names: Sequence[str], left: float, share: float = 1) -> tuple[str, str]:
        bench = AgedBenchmark(workload, level, disk, volumes)
        subjects = parse_subjects(names, level)
        if left <= 0:
            raise NoEvidenceError("no time was left; increase --minutes")
        run = run_all([(bench, subjects)], left * share, directory, limit_minutes=left)
        winner, evidence = weigh(run)
        # Results carry names without secrets; the next round needs the full text.
        return names[[subject.name for subject in subjects].index(winner)], evidence

    # The backend matters most, so it may take the settings' time too.
    names = backends or backends_on_disk()
    if all(map(is_reference, names)):
        raise UsageError(f"{names[0]} is only for comparison; add another --backend")
    winner, evidence = race(names, minutes, 0.5 if workload.writes else 1)
    lines = [f"Backend: {parse_subject(winner).name}", evidence]
    if workload.writes:
        larger = f"{winner}{',' if ':' in winner else ':'}{LARGER_BATCHES}"
        try:
            winner, evidence = race([winner, larger], (end - time.monotonic()) / 60)
            lines += ["Settings:", evidence]
        except NoEvidenceError as exc:
            lines += [f"Settings: unchanged, because {exc}", exc.measurements]
    config = parse_subject(winner).to_toml()
    size = workload.size_bytes
    if (quota := size * SPACE_AMPLIFICATION) > DEFAULT_QUOTA_BYTES:
        config = config.replace("[server]", f"[server]\nquota-backend-bytes = {quota}")
    converts = "convert-backend = true  # converts an existing store at its next start"
    config = config.replace("[server]", f"[server]\n{converts}")
    return "\n".join([*lines, "Server configuration:", "", config])


def describe_setting(level: str, disk: Disk) -> str:
    """Say what the advice is measured on, since it holds only for that."""
    line = f"Measuring {STORES[level]} (--as), on {describe(str(disk))} (--disk)."
    hint = "\nFor a rented volume, add --disk cloud, or give a --directory on it."
    return line if disk.is_limited else line + hint


def weigh(run: Run) -> tuple[str, str]:
    """Return the best subject of one comparison, and the evidence for it.

    Raises:
        NoEvidenceError: a subject failed, or there is neither a lead nor a tie.
    """
    results = run.results
    table = ""
    if any(result.samples for result in results):
        table = tables.plain(tables.details(results[0].comparison, results))
    if warning := run.machine.get("warning"):
        table += f"warning: {warning}\n"
    if problems := [f"{r.subject}: {r.problem}" for r in results if r.problem]:
        raise NoEvidenceError(f"a candidate failed ({'; '.join(problems)})", table)
    results = [result for result in results if not is_reference(result.subject)]
    verdict = find_winner(results)
    if verdict is None or not all(result.samples for result in results):
        raise NoEvidenceError("no round was completed", table)
    if (choice := choose(results)) is None:
        rounds = min(len(result.samples) for result in results)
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
    reasons = "".join(f"    {line}\n" for line in [reason, *verdict.trade_offs])
    return choice.subject, f"{reasons}\n{table}"
