"""Limits the page cache of a store's process, so that its data does not fit.

A cgroup lets Linux choose what to evict, as on a small machine. Where the benchmark may
not create one, the process evicts random parts of its own files, which only simulates
that: it also evicts the pages that every read needs.
"""

from __future__ import annotations

import ctypes
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from random import Random

import psutil

from revstore_bench import cgroups
from revstore_bench.processes import repeating

LIMIT_FILES = ("memory.max", "memory.limit_in_bytes")
"""In versions 2 and 1 of cgroups."""
INTERVAL_S = 0.05
EVICTED_BYTES = 2 << 20
"""Linux evicts only whole folios, which have up to this size."""
MADV_PAGEOUT = 21


class CacheLimit(ABC):
    """Created and closed by the benchmark, and enforced in the store's process."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes

    @abstractmethod
    def enforced(self) -> AbstractContextManager[None]:
        """Limit this process. Pages that others have cached do not count."""

    @abstractmethod
    def close(self) -> None:
        """Clean up, after the process has ended."""


def is_simulated() -> bool:
    """Return True if this user cannot limit a process's memory."""
    if group := _create_cgroup():
        group.rmdir()
    return group is None


def create_limit(
    size_bytes: int, directory: Path, volume_group: Path | None = None
) -> CacheLimit:
    """Return the most realistic limit for a store in ``directory``."""
    # In version 2 a process has one group: a new one would free it from its volume.
    if volume_group and _limit_file(volume_group):
        return CgroupLimit(size_bytes, volume_group, is_borrowed=True)
    if group := _create_cgroup():
        return CgroupLimit(size_bytes, group)
    return SimulatedLimit(size_bytes, directory)


def _create_cgroup() -> Path | None:
    with suppress(OSError):
        group = cgroups.create("memory")
        if _limit_file(group):
            return group
        group.rmdir()
    return None


def _limit_file(group: Path) -> Path | None:
    return next(filter(Path.exists, map(group.joinpath, LIMIT_FILES)), None)


class CgroupLimit(CacheLimit):
    """A cgroup limits all memory, so its limit follows the anonymous part."""

    def __init__(self, size_bytes: int, group: Path, is_borrowed: bool = False) -> None:
        super().__init__(size_bytes)
        self._group = group
        self._is_borrowed = is_borrowed

    def enforced(self) -> AbstractContextManager[None]:
        cgroups.add(self._group, os.getpid())
        self._adjust()
        return repeating(self._adjust, INTERVAL_S)

    def _adjust(self) -> None:
        lines = (self._group / "memory.stat").read_text().splitlines()
        sizes = dict(line.split() for line in lines)
        anonymous = int(sizes.get("anon") or sizes["rss"])
        if file := _limit_file(self._group):
            file.write_text(f"{anonymous + self.size_bytes}")

    def close(self) -> None:
        if self._is_borrowed:
            (self._group / "memory.max").write_text("max")
        else:
            cgroups.remove(self._group)


class SimulatedLimit(CacheLimit):
    """Evicts as much as comes in, once the cache has its size."""

    def __init__(self, size_bytes: int, directory: Path) -> None:
        super().__init__(size_bytes)
        self._directory = directory.resolve()
        self._handled_bytes = 0.0

    def enforced(self) -> AbstractContextManager[None]:
        self._handled_bytes = incoming_bytes()
        return repeating(self.evict, INTERVAL_S)

    def evict(self) -> None:
        """Make room for what came in since the last call."""
        if not (parts := list(self._parts())):
            return
        # A full cache holds this much of each part. One that is too full loses more.
        cached_per_part = self.size_bytes / len(parts)
        count = int((incoming_bytes() - self._handled_bytes) / cached_per_part)
        self._handled_bytes += count * cached_per_part
        mappings = list(_mappings())
        for path, offset in set(Random(self._handled_bytes).choices(parts, k=count)):
            # Linux keeps a page as long as a process maps it.
            for mapped, origin, offsets in mappings:
                if mapped == path and offset in offsets:
                    _unmap(origin + offset, min(EVICTED_BYTES, offsets.stop - offset))
            with suppress(FileNotFoundError), Path(path).open("rb") as file:
                advice = os.POSIX_FADV_DONTNEED
                os.posix_fadvise(file.fileno(), offset, EVICTED_BYTES, advice)

    def _parts(self) -> Iterator[tuple[str, int]]:
        for path in filter(Path.is_file, self._directory.rglob("*")):
            with suppress(FileNotFoundError):  # A running store deletes files.
                for offset in range(0, path.stat().st_size, EVICTED_BYTES):
                    yield f"{path}", offset

    def close(self) -> None:
        pass


def incoming_bytes() -> int:
    """Return how much this process has put into the page cache so far."""
    counters = psutil.Process().io_counters()
    return int(counters.read_bytes + counters.write_chars)


def _mappings() -> Iterator[tuple[str, int, range]]:
    """Yield each mapped file, the address of its offset 0, and the mapped offsets."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        addresses, permissions, offset, *_, path = line.split(maxsplit=5)
        if permissions.endswith("s"):
            start, end = (int(address, 16) for address in addresses.split("-"))
            origin = start - int(offset, 16)
            yield path, origin, range(start - origin, end - origin)


def _unmap(address: int, size: int) -> None:
    """Unlike MADV_DONTNEED, this loses no data if the address has been reused."""
    madvise = ctypes.CDLL(None).madvise
    madvise(ctypes.c_void_p(address), ctypes.c_size_t(size), MADV_PAGEOUT)
