"""Chooses how much of a workload's data to measure, and says what follows from less."""

from __future__ import annotations

from math import ceil

import psutil
from msgspec.structs import replace

from revstore.common.quantities import format_decimal_size
from revstore_bench.spread import mean
from revstore_bench.workload import Workload

LOADING_S_PER_KEY = 80e-6
LOADING_BYTES_PER_S = 40e6
"""With the above, a rough estimate of the time for filling and ageing a store."""
LOADING_MAX_S = 240
"""Per store, unless the user gives a time or a size. Enough for 2 GB of 1 KB values."""
LOADING_MIN_S = 3
"""A store that loads as quickly as this is never scaled down for lack of time."""
ROW_OVERHEAD_BYTES = 100
SPACE_AMPLIFICATION = 4
"""Room for history and free pages, as a multiple of the live rows."""


def loading_s(workload: Workload) -> float:
    """Estimate the time until one store is filled and aged."""
    return workload.keys * LOADING_S_PER_KEY + workload.size_bytes / LOADING_BYTES_PER_S


def space_bytes(workload: Workload) -> int:
    """Estimate the disk space, and so the quota, that one store may need."""
    # A key is stored with its value, and again in the index.
    row_bytes = workload.pair_bytes + mean(workload.key_bytes) + ROW_OVERHEAD_BYTES
    return ceil(workload.keys * row_bytes * SPACE_AMPLIFICATION)


def fit(workload: Workload, seconds: float, free_bytes: float) -> Workload:
    """Return as much of a workload as one store can load in this time and space."""
    by_time = max(seconds, LOADING_MIN_S) / loading_s(workload)
    by_space = free_bytes / space_bytes(workload)
    keys = int(workload.keys * min(1, by_time, by_space))
    return _scale(workload, max(keys, workload.batch_max))


def resize(workload: Workload, size_bytes: int) -> Workload:
    """Return the workload with this much data."""
    return _scale(workload, workload.resized(size_bytes).keys)


def _scale(workload: Workload, keys: int) -> Workload:
    """Return the workload with other keys, leases in proportion, and a note on that."""
    if keys == workload.keys:
        return workload
    leases = ceil(workload.leases * keys / workload.keys)
    scaled = replace(workload, leases=leases).with_keys(keys)
    note = f"Scaled from {_describe(workload)} to {_describe(scaled)}."
    return replace(scaled, notes=(*workload.notes, note))


def describe_size(real: Workload, measured: Workload) -> str:
    """Say how much data is measured, and what the advice then cannot show."""
    if measured.keys >= real.keys:
        return f"Each store has {_describe(measured)}."
    lines = [
        f"Each store has only {_describe(measured)}, of the workload's {_describe(real)}.",
        "The winner can change with the size: with writes, a larger store favors a "
        "log-structured backend, such as rocksdb.",
    ]
    if real.size_bytes > psutil.virtual_memory().total > measured.size_bytes:
        lines.append(
            "The measured data also fits into this machine's memory, and the real data "
            "does not, which favors a backend that compresses."
        )
    minutes = ceil(loading_s(real) / 60)
    lines.append(
        f"--size full measures all of it, with about {minutes:,} min of loading and "
        f"{format_decimal_size(space_bytes(real))} of disk for each store."
    )
    return "\n".join(lines)


def _describe(workload: Workload) -> str:
    return f"{workload.keys:,} keys ({format_decimal_size(workload.size_bytes)})"
