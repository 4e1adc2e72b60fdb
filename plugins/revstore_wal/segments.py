"""Segment file names."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from revstore.errors import CorruptionError
from revstore.interfaces.plugin_tools import (
    WITNESS_BYTES,
    WITNESS_NAME,
    damaged,
    decode_witness,
)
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


Witness = tuple[int, int]
"""A segment's sequence number, and the offset up to which it is durable."""


def read_witness(files: Files, directory: Path) -> Witness | None:
    """Return the log's witness, or None if it is missing or damaged."""
    if WITNESS_NAME not in files.listdir(directory):
        return None
    handle = files.open(directory / WITNESS_NAME)
    try:
        return decode_witness(files.read(handle, WITNESS_BYTES, 0))
    finally:
        files.close(handle)


def find_segments(files: Files, directory: Path) -> list[Segment]:
    """Return the segments that exist, in order."""
    matches = filter(None, map(_NAME.fullmatch, files.listdir(directory)))
    return sorted(Segment(int(match[1], 16), int(match[2], 16)) for match in matches)


def list_segments(
    files: Files, directory: Path, witness: Witness | None = None
) -> list[Segment]:
    """Return the segments in order. Raises CorruptionError if one is missing."""
    segments = find_segments(files, directory)
    for previous, segment in pairwise(segments):
        if segment.sequence != previous.sequence + 1:
            problem = f"follows {previous.name}, so the file between them is missing"
            raise damaged(directory / segment.name, problem)
    if witness is not None and (not segments or segments[-1].sequence < witness[0]):
        raise damaged(directory / f"{witness[0]:016x}-*.wal", "is missing")
    return segments


def corruption_error(path: Path, offset: int, reason: str) -> CorruptionError:
    problem = f"is corrupt at offset {offset}: {reason}; nothing was changed"
    return damaged(path, problem)
