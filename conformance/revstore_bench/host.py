"""Describes the machine and measures how noisy it is."""

from __future__ import annotations

import os
import platform
import re
import sqlite3
import time
import timeit
from contextlib import suppress
from pathlib import Path
from statistics import median

import psutil

from revstore.common import kernels
from revstore.common.platform import sync_file
from revstore.version import revstore_version
from revstore_bench import devices, invocation

COMMAND = "command"
DISK = "disk"
FILE_SYSTEM = "file system"
SYNC = "synced write of 4 KB"
SCALE = "scale"
METHOD = "version of the method"
METHOD_VERSION = "2"
"""Raise it when a change in the way of measuring moves the figures of the same store."""
NOISE_MAX = 0.15
BUSY_MAX = 0.3
WRITES_PER_S_MAX = 100
"""Results from a noisier or busier machine carry a warning."""
OBSERVED_S = 0.3


def describe(directory: Path) -> dict[str, str]:
    """Return the machine details needed to interpret the results."""
    device = devices.find_device(directory)
    earlier = devices.written(device).requests if device else 0
    busy = psutil.cpu_percent(interval=OBSERVED_S) / 100
    writes = (devices.written(device).requests - earlier) / OBSERVED_S if device else 0
    # Noise: how much slower the 75th percentile of a fixed task is than its best time.
    times = sorted(timeit.repeat("sum(range(100_000))", number=1, repeat=60))
    noise = times[len(times) * 3 // 4] / times[0] - 1
    details = {
        "measured": time.strftime("%Y-%m-%d"),
        "processor": f"{os.cpu_count()} x {_processor()}",
        "memory": f"{psutil.virtual_memory().total / 1e9:.0f} GB",
        "system": f"{platform.system()} {platform.release()}",
        DISK: _disk(device),
        FILE_SYSTEM: _file_system(directory),
        SYNC: f"{sync_us(directory):.0f} us",
        # Plugins on SQLite have no package that would give its version.
        "python": f"{platform.python_version()}, with SQLite {sqlite3.sqlite_version}",
        # The metadata of an editable installation can be out of date.
        "revstore": revstore_version(),
        "kernels": kernels.status(),
        METHOD: METHOD_VERSION,
        "noise": f"{noise:.0%}",
        "busy with other work": f"{busy:.0%}",
    }
    if device:
        details["device"] = (devices.BLOCK_DEVICES / device).resolve().name
    if command := invocation.command_line():
        details[COMMAND] = command
    warnings = []
    if busy > BUSY_MAX:
        warnings.append(f"other work uses {busy:.0%} of this machine's processors")
    elif noise > NOISE_MAX:
        warnings.append(
            f"the speed of this machine varies by {noise:.0%}, so trust the ratios "
            "more than the rates"
        )
    if writes > WRITES_PER_S_MAX:
        warnings.append(
            f"other programs write to this disk {writes:,.0f} times a second, which "
            "the disk writes per put include"
        )
    if kernels.status() != kernels.IN_USE:
        warnings.append("revstore ran without its compiled kernels, so it was slower")
    if warnings:
        details["warning"] = "; ".join(warnings)
    return details


def sync_us(directory: Path, count: int = 50) -> float:
    """Return the median time of a synced 4 KB write to preallocated space."""
    path = directory / "probe"
    block = bytes(4096)
    times = []
    with path.open("wb") as file:
        file.write(block * count)
        file.flush()
        os.fsync(file.fileno())
        for number in range(count):
            start = time.perf_counter()
            os.pwrite(file.fileno(), block, number * len(block))
            sync_file(file.fileno())
            times.append((time.perf_counter() - start) * 1e6)
    path.unlink()
    return median(times)


def _processor() -> str:
    with suppress(OSError):
        if m := re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()):
            return m[1]
    return platform.processor() or platform.machine()


def _disk(device: str | None) -> str:
    """Describe a device by what stays the same when Linux numbers it differently."""
    if device is None:
        return "no block device found"
    folder = devices.BLOCK_DEVICES / device
    facts = [_read(folder / "device/model") or "no model name"]
    if (driver := folder / "device/driver").exists():
        facts.append(f"driver {driver.resolve().name}")
    facts.append(f"cache: {_read(folder / 'queue/write_cache') or 'unknown'}")
    return ", ".join(facts)


def _read(path: Path) -> str:
    with suppress(OSError):
        return path.read_text(errors="replace").strip()
    return ""


def _file_system(directory: Path) -> str:
    types = {Path(p.mountpoint): p.fstype for p in psutil.disk_partitions(all=True)}
    return next((types[p] for p in directory.resolve().parents if p in types), "?")
