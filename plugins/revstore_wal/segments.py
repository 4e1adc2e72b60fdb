"""Segment file names."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from revstore.errors import CorruptionError
from revstore_wal.files import Files

LOCK_NAME = "lock"
PREPARED_NAME = "0.tmp"
"""Temporary name of the next segment."""

_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class Segment(NamedTuple):
    """One log file.

    ``first`` is the index of the first entry that was written after the file was
    created. It is needed if older files have been purged.
    """

    sequence: int
    first: int

    @property
    def name(self) -> str:
        """The file name, as in etcd."""
        return f"{self.sequence:016x}-{self.first:016x}.wal"


def list_segments(files: Files, directory: Path) -> list[Segment]:
    """Return the segments in order. Raises CorruptionError if there is a gap."""
    segments = []
    for name in files.listdir(directory):
        match = _NAME.fullmatch(name)
        if match:
            segments.append(Segment(int(match[1], 16), int(match[2], 16)))
    segments.sort()
    for previous, segment in pairwise(segments):
        if segment.sequence != previous.sequence + 1:
            raise CorruptionError(
                f"{directory / segment.name}: the previous file is missing (found "
                f"{previous.name}); restore it or the whole directory from a backup"
            )
    return segments


def corruption_error(path: Path, offset: int, reason: str) -> CorruptionError:
    return CorruptionError(
        f"{path} is corrupt at offset {offset}: {reason}; nothing was changed; "
        "restore the file from a backup or remove this member and add it again"
    )
