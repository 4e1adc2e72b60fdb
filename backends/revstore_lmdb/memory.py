"""Finds out how much memory the page cache of this process may use."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

ROOT = Path("/")
_LIMIT_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The first two belong to version 2 of cgroups, and the last to version 1."""
_NO_LIMIT = 1 << 62
"""Version 1 reports a larger number if there is no limit."""
_UNREADABLE = (OSError, ValueError, LookupError)


def cache_bytes_max() -> int | None:
    """Return the tightest limit of the host and the cgroups; None if none is known."""
    rooms = []
    with suppress(*_UNREADABLE):
        # This includes what is cached now, but not what other programs have taken.
        rooms.append(_read_sizes(ROOT / "proc/meminfo")["MemAvailable:"] * 1024)
    with suppress(*_UNREADABLE):
        for groups in _cgroups():
            for group in groups:
                rooms += _rooms_in(group, is_own=group == groups[0])
    return min(rooms, default=None)


def _cgroups() -> Iterator[list[Path]]:
    """Yield this process's cgroup and its ancestors, for each version that is in use.

    A container may see its own group at the top, so that the others do not exist.
    """
    for line in (ROOT / "proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            mount = ROOT / "sys/fs/cgroup" / controllers
            own = Path(path.lstrip("/"))
            yield list(filter(Path.is_dir, map(mount.joinpath, (own, *own.parents))))


def _rooms_in(group: Path, is_own: bool) -> list[int]:
    """Return what each limit of a group leaves beside the memory of its processes."""
    limits = []
    for name in _LIMIT_FILES:
        with suppress(*_UNREADABLE):  # Version 2 says "max" if there is no limit.
            limits.append(int((group / name).read_text()))
    # The statistics of a group with many descendants are slow to read.
    if not limits or (min(limits) > _NO_LIMIT and not is_own):
        return []
    sizes = {}
    with suppress(*_UNREADABLE):
        sizes = _read_sizes(group / "memory.stat")
    # Version 1 also reveals the limits of ancestors that a container cannot see.
    if inherited := sizes.get("hierarchical_memory_limit"):
        limits.append(inherited)
    anonymous = sizes.get("anon") or sizes.get("total_rss", 0)
    return [max(limit - anonymous, 0) for limit in limits]


def _read_sizes(path: Path) -> dict[str, int]:
    rows = map(str.split, path.read_text().splitlines())
    return {row[0]: int(row[1]) for row in rows}
