"""Describes the machine, and measures how much other processes disturb it."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import time
from importlib import metadata
from pathlib import Path
from statistics import median

import psutil

from revstore.common.platform import sync_file

LIBRARIES = ("revstore", "lmdb", "rocksdict")
NOISE_MAX = 0.15
"""Above this, the results of a run are marked as unreliable."""


def describe(directory: Path) -> dict[str, str]:
    """Return the facts that matter for the interpretation of the results."""
    noise = measure_noise()
    facts = {
        "measured": time.strftime("%Y-%m-%d"),
        "processor": f"{os.cpu_count()} x {_processor()}",
        "memory": f"{psutil.virtual_memory().total / 1e9:.0f} GB",
        "system": f"{platform.system()} {platform.release()}, {_file_system(directory)}",
        "synced write of 4 KB": f"{sync_us(directory):.0f} us",
        "python": platform.python_version(),
        **{name: _version(name) for name in LIBRARIES},
        "noise": f"{noise:.0%}",
    }
    if shutil.which("etcd"):
        facts["etcd"] = etcd_version()
    if noise > NOISE_MAX:
        facts["warning"] = (
            f"the speed of this machine varies by {noise:.0%}, so trust the ratios "
            "more than the rates"
        )
    return facts


def sync_us(directory: Path, count: int = 50) -> float:
    """Return the median time of a synced 4 KB write to preallocated space."""
    path, block, times = directory / "probe", bytes(4096), []
    with path.open("wb") as file:
        file.write(block * count)
        file.flush()
        os.fsync(file.fileno())
        for number in range(count):
            begin = time.perf_counter()
            os.pwrite(file.fileno(), block, number * len(block))
            sync_file(file.fileno())
            times.append((time.perf_counter() - begin) * 1e6)
    path.unlink()
    return median(times)


def measure_noise(count: int = 60) -> float:
    """Return how much longer the slowest quarter of equal tasks takes."""
    times = []
    for _ in range(count):
        begin = time.perf_counter()
        sum(range(100_000))
        times.append(time.perf_counter() - begin)
    times.sort()
    return times[count * 3 // 4] / times[0] - 1


def etcd_version() -> str:
    """Return the version of the first etcd in the PATH."""
    text = subprocess.run(
        ["etcd", "--version"], capture_output=True, text=True, check=True
    ).stdout
    return text.splitlines()[0].rpartition(" ")[2]


def _processor() -> str:
    cpuinfo = Path("/proc/cpuinfo")
    if cpuinfo.exists():
        for line in cpuinfo.read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor() or platform.machine()


def _file_system(directory: Path) -> str:
    """Return the type of the file system that contains a directory."""
    path = str(directory.resolve())
    partitions = [
        partition
        for partition in psutil.disk_partitions(all=True)
        if path.startswith(partition.mountpoint.rstrip("/") + "/")
    ]
    return (
        max(partitions, key=lambda partition: len(partition.mountpoint)).fstype
        if partitions
        else "?"
    )


def _version(name: str) -> str:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return "absent"
