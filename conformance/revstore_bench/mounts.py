"""Reads Linux's table of mounts."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

import msgspec

MOUNTINFO = Path("/proc/self/mountinfo")


class Mount(msgspec.Struct, frozen=True):
    root: Path
    """The directory of the file system that is mounted."""
    path: Path
    kind: str
    source: str
    options: list[str]


def mounts() -> list[Mount]:
    """Return the mounts, oldest first; none on other systems."""
    with suppress(OSError):
        return list(map(_parse, MOUNTINFO.read_text().splitlines()))
    return []


def mount_of(path: Path) -> Mount | None:
    """Return the mount that holds a path."""
    path = path.resolve()
    # Of two mounts at one path, the newer one hides the other.
    above = [mount for mount in reversed(mounts()) if path.is_relative_to(mount.path)]
    return max(above, key=lambda mount: len(mount.path.parts), default=None)


def _parse(line: str) -> Mount:
    place, _, file_system = line.partition(" - ")
    root, path = map(_unescape, place.split(" ")[3:5])
    kind, source, options = map(_unescape, file_system.split(" ")[:3])
    return Mount(Path(root), Path(path), kind, source, options.split(","))


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), field)
