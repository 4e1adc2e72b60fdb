"""The limits of a disk, as ``--disk`` gives them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from revstore.common.quantities import parse_size
from revstore.errors import UsageError
from revstore_bench.devices import Traffic

IOPS_MIN = 10
IOPS_MAX = 10**9
BYTES_PER_S_MIN = 100_000
"""Lower limits are typing errors: a store would not even open in time."""


class Disk(msgspec.Struct, frozen=True):
    """Limits on writes, and separately on reads. 0 is no limit."""

    iops: int = 0
    bytes_per_s: int = 0

    def __str__(self) -> str:
        """Return the limits in words; empty if there are none."""
        parts = [f"{self.iops:,} IOPS"] if self.iops else []
        parts += [f"{self.bytes_per_s / 1e6:,g} MB/s"] if self.bytes_per_s else []
        return " and ".join(parts)

    @property
    def is_limited(self) -> bool:
        return bool(self.iops or self.bytes_per_s)

    def seconds_for(self, traffic: Traffic) -> float:
        """Return the least time in which the limits let this traffic pass."""
        for_requests = traffic.requests / self.iops if self.iops else 0.0
        for_bytes = traffic.size_bytes / self.bytes_per_s if self.bytes_per_s else 0.0
        return max(for_requests, for_bytes)


LOCAL = Disk()
CLOUD = Disk(3000, 125_000_000)
"""An ordinary cloud volume, such as AWS gp3 or Azure Premium SSD v2."""
PRESETS = {"local": LOCAL, "cloud": CLOUD}


def parse_disks(texts: Sequence[str]) -> list[Disk]:
    """Parse each text, and leave out repetitions."""
    return list(dict.fromkeys(map(parse_disk, texts)))


def parse_disk(text: str) -> Disk:
    """Parse a preset, or limits such as ``3000iops,125MB/s``."""
    if preset := PRESETS.get(text.strip().lower()):
        return preset
    with suppress(ValueError):
        return _parse_limits(text)
    raise UsageError(
        f"--disk {text}: give {' or '.join(PRESETS)}, or one or both limits as in "
        f"3000iops,125MB/s (at least {IOPS_MIN}iops and {BYTES_PER_S_MIN // 1000}kB/s); "
        "repeat --disk for several disks"
    )


def _parse_limits(text: str) -> Disk:
    limits: dict[str, int] = {}
    for part in map(str.strip, text.split(",")):
        if part.lower().endswith("iops"):
            name = "iops"
            value = int(part[: -len("iops")])
            is_valid = IOPS_MIN <= value <= IOPS_MAX
        else:
            name = "bytes_per_s"
            value = parse_size(part.removesuffix("/s"))
            # "Mb/s" would be megabits.
            is_valid = part.endswith("B/s") and value >= BYTES_PER_S_MIN
        if name in limits or not is_valid:
            raise ValueError(part)
        limits[name] = value
    return Disk(**limits)


def describe(limits: str) -> str:
    """Name a disk in a sentence, given its limits in words."""
    return f"a disk limited to {limits}" if limits else "a disk without added limits"
