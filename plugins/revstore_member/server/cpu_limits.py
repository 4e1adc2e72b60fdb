"""The CPU time that this process may use, as hosts and containers limit it."""

from __future__ import annotations

import os
from contextlib import suppress
from math import inf
from pathlib import Path

ROOT = Path("/")


def count_cores() -> int:
    """Return the number of cores on which this process may run."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def read_quota() -> float:
    """Return the tightest quota of this process's cgroups in cores, or infinity."""
    quota = inf
    with suppress(OSError, ValueError):
        for line in (ROOT / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or "cpu" in controllers.split(","):
                mount = ROOT / "sys/fs/cgroup" / controllers
                own = Path(path.lstrip("/"))
                # A container may see its own group at the top, and none of the others.
                for group in (own, *own.parents):
                    quota = min(quota, _quota_of(mount / group))
    return quota


def _quota_of(group: Path) -> float:
    # Without a quota, version 2 of cgroups says "max", and version 1 says -1.
    for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):
        with suppress(OSError, ValueError):
            text = " ".join((group / name).read_text() for name in names)
            quota_us, period_us = map(int, text.split())
            if quota_us > 0 and period_us > 0:
                return quota_us / period_us
    return inf
