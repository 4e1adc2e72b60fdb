"""Lines up the comparisons of a run: each workload, at each size, on each disk."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import product

import click
import psutil
from msgspec.structs import replace

from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench import small_cache
from revstore_bench.aged import AgedBenchmark
from revstore_bench.disks import LOCAL, Disk
from revstore_bench.engines import unsupported
from revstore_bench.parts import CONSENSUS
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.small_cache import SmallCacheBenchmark
from revstore_bench.stores import Stores, spoils_store
from revstore_bench.subjects import CLUSTER, EMBEDDED, RAW, SERVER, Subject
from revstore_bench.verdict import IN_MEMORY
from revstore_bench.volumes import Volumes
from revstore_bench.workload import Workload

SIZE_MIN = 1_000_000
CURVES_MAX = {EMBEDDED: 3, SERVER: 3, CLUSTER: 1}
"""Load curves take time from the verdicts, and each step of a cluster awaits a flush."""


def line_up(
    subjects: Sequence[Subject],
    workloads: Sequence[Workload],
    level: str | None = EMBEDDED,
    sizes: Sequence[int] = (),
    disks: Sequence[Disk] = (LOCAL,),
    volumes: Volumes | None = None,
    with_curves: bool = False,
) -> list[Entry]:
    """Return the comparisons that can run; see ``obstacle``.

    Without ``sizes``, each workload has its own number of keys. Without a ``level``, a
    workload with watchers runs on servers, and the others run embedded.
    ``with_curves`` adds load curves to the first comparisons that can have them.
    """
    entries: list[Entry] = []
    shared: dict[object, Stores] = {}
    curves = 0
    for size, given, disk in product(sizes or [0], workloads, disks):
        if obstacle(given, level, size):
            continue
        workload = given.resized(size) if size else given
        runs_as = level or _usual_level(workload)
        if not (able := _able_subjects(subjects, workload, runs_as)):
            continue
        key = (workload.data, runs_as, *(subject.name for subject in able))
        stores = shared.pop(key, None) or Stores()
        if _can_restart(able, runs_as) and not spoils_store(workload):
            shared[key] = stores
        kind = SmallCacheBenchmark if workload.small_cache else AgedBenchmark
        wants_curve = with_curves and curves < CURVES_MAX[runs_as]
        has_curve = wants_curve and _can_have_curve(workload, disk)
        curves += has_curve
        bench = kind(workload, runs_as, disk, volumes, stores, has_curve)
        if size:
            remark = "" if runs_as == _usual_level(workload) else f" ({runs_as})"
            bench.comparison = _with_size(bench.comparison, size, remark)
        entries.append((bench, able))
    if not entries:
        raise UsageError("none of the contenders can run these workloads")
    return entries


def obstacle(workload: Workload, level: str | None, size: int = 0) -> str:
    """Return why a workload cannot run in this way, or "" if it can."""
    if workload.is_embedded_only and level in (SERVER, CLUSTER):
        return f"workload {workload.name} requires --as embedded"
    is_large = (size or workload.size_bytes) >= small_cache.SIZE_MIN
    if workload.small_cache and not (is_large and psutil.LINUX):
        return f"{workload.name} needs Linux, and a --size of at least 1GB"
    return ""


def parse_sizes(texts: Sequence[str]) -> list[int]:
    """Parse amounts of data, and sort them."""
    return sorted(set(map(_parse_size, texts)))


def _parse_size(text: str) -> int:
    with suppress(ValueError):
        if (size := parse_size(text)) >= SIZE_MIN:
            return size
    raise UsageError(f"--size {text}: give at least 1MB, such as 200MB or 2GB")


def _with_size(comparison: Comparison, size: int, remark: str) -> Comparison:
    """Put the size into a comparison's name and title, ahead of the disk."""
    unit, symbol = (1e9, "GB") if size >= 1e9 else (1e6, "MB")
    text = f"{size / unit:g} {symbol}"
    name = comparison.name.removesuffix(f" at {comparison.disk}")
    title = f"{comparison.workload_title}{remark}, {text}"
    sized = replace(comparison, name=f"{name} {text}", title=title, size=text)
    return sized.on_disk(comparison.disk)


def _usual_level(workload: Workload) -> str:
    return SERVER if workload.watchers and not workload.is_embedded_only else EMBEDDED


def _can_have_curve(workload: Workload, disk: Disk) -> bool:
    """Return False if a few seconds at one rate would not show the store's limit."""
    is_plain = not (workload.is_embedded_only or disk.is_limited)
    return is_plain and workload.decided_by == "rate"


def _can_restart(subjects: Sequence[Subject], level: str) -> bool:
    """Return False if the stores depend on their peers' ports, or on a service."""
    has_service = any(CONSENSUS in subject.parts for subject in subjects)
    return level != CLUSTER and not has_service


def _able_subjects(
    subjects: Sequence[Subject], workload: Workload, level: str
) -> list[Subject]:
    """Leave out the subjects that lack what a workload needs. That is no failure."""
    able = []
    for subject in subjects:
        reason = unsupported(subject, workload)
        if subject.backend == IN_MEMORY and (workload.cold or workload.small_cache):
            reason = "it holds all its data in memory"
        elif subject.backend in RAW and (level != EMBEDDED or workload.small_cache):
            reason = "a raw engine runs only embedded, and with its own caches"
        if reason:
            click.echo(f"{subject.name} skips {workload.name}: {reason}", err=True)
        else:
            able.append(subject)
    return able
