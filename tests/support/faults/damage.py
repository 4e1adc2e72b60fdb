"""Damages the files of a data directory, as disks and operators do."""

from __future__ import annotations

import hashlib
import mmap
import os
import re
from pathlib import Path
from random import Random

KINDS = ("flip", "zero", "truncate", "delete", "swap")
BLOCK_BYTES = 4096
_VOLATILE = re.compile(r"lock(\.mdb)?|LOCK|owner\.lock|LOG.*")
"""Files that hold no data, and that even a refused start rewrites."""


def files_by_kind(directory: Path) -> dict[str, list[Path]]:
    """Group a directory's files by their paths without numbers, as in ``wal/N-N.wal``."""
    kinds: dict[str, list[Path]] = {}
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            name = re.sub(r"[0-9a-f]{16}|\d+", "N", path.name)
            kinds.setdefault(str(path.parent.relative_to(directory) / name), []).append(
                path
            )
    return kinds


def digest(directory: Path) -> dict[str, str]:
    """Return the hash of every file that holds data, by its relative path."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(directory.rglob("*"))
        if path.is_file() and not _VOLATILE.fullmatch(path.name)
    }


def damage(path: Path, kind: str, random: Random, older: Path | None = None) -> str:
    """Damage a file in one of the ``KINDS``, and describe what was done.

    "swap" renames a copy of ``older``, an earlier version, over the file. If there is no
    such version, the file is deleted. The other kinds change the file in place.
    """
    if kind == "swap" and older is not None and older.exists():
        copy = path.with_name(f"{path.name}.older")
        copy.write_bytes(older.read_bytes())
        copy.replace(path)
        return f"swapped {path} for an older copy"
    content = path.read_bytes()
    if kind in ("delete", "swap") or not content:
        path.unlink()
        return f"deleted {path}"
    offset = _used_offset(content, random)
    if kind == "truncate":
        size = random.choice((0, offset, offset, offset - offset % BLOCK_BYTES))
        os.truncate(path, size)
        return f"truncated {path} from {len(content)} to {size} bytes"
    if kind == "zero":
        size = random.choice((512, BLOCK_BYTES))
        offset -= offset % size
        overwrite(path, offset, bytes(min(size, len(content) - offset)))
        return f"zeroed {size} bytes of {path} at {offset}"
    bit = random.randrange(8)
    overwrite(path, offset, bytes([content[offset] ^ 1 << bit]))
    return f"flipped bit {bit} of {path} at {offset}"


def overwrite(path: Path, offset: int, data: bytes) -> None:
    """Change a file in place, so that a process that has it open sees the change."""
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def flip_pattern(path: Path, pattern: bytes) -> None:
    """Flip a bit in every copy of ``pattern``, which must occur in the file."""
    offsets = [
        match.start() for match in re.finditer(re.escape(pattern), path.read_bytes())
    ]
    assert offsets, f"{pattern!r} is not in {path}"
    for offset in offsets:
        overwrite(path, offset, bytes([pattern[0] ^ 1]))


def _used_offset(content: bytes, random: Random) -> int:
    """Pick an offset before the zero padding, often in the header of a block."""
    offset = random.randrange(len(content.rstrip(b"\0")) or len(content))
    if random.random() < 0.4:
        header_bytes = random.choice((16, 160))
        offset = min(
            offset, offset - offset % BLOCK_BYTES + random.randrange(header_bytes)
        )
    return offset


def page_start(path: Path, pattern: bytes) -> int:
    """Return the offset of the memory page, and so the LMDB page, that has a pattern."""
    return path.read_bytes().index(pattern) // mmap.PAGESIZE * mmap.PAGESIZE
