"""Describes the machine and measures how noisy it is."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import time
import timeit
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from statistics import median

import psutil

from revstore.common.platform import sync_file
from revstore.version import revstore_version
from revstore_bench import devices

LIBRARIES = ("lmdb", "rocksdict")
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
    versions = {package.name: package.version for package in metadata.distributions()}
    details = {
        "measured": time.strftime("%Y-%m-%d"),
        "processor": f"{os.cpu_count()} x {_processor()}",
        "memory": f"{psutil.virtual_memory().total / 1e9:.0f} GB",
        "system": f"{platform.system()} {platform.release()}, {_file_system(directory)}",
        "synced write of 4 KB": f"{sync_us(directory):.0f} us",
        "python": platform.python_version(),
        # The metadata of an editable installation can be out of date.
        "revstore": revstore_version(),
        **{name: versions.get(name, "not installed") for name in LIBRARIES},
        "noise": f"{noise:.0%}",
        "busy with other work": f"{busy:.0%}",
    }
    if shutil.which("etcd"):
        output = subprocess.check_output(["etcd", "--version"], text=True)
        details["etcd"] = output.splitlines()[0].rpartition(" ")[2]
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


def _file_system(directory: Path) -> str:
    types = {Path(p.mountpoint): p.fstype for p in psutil.disk_partitions(all=True)}
    return next((types[p] for p in directory.resolve().parents if p in types), "?")
