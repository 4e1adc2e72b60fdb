"""The error for a damaged file, with the same advice wherever it is found."""

from __future__ import annotations

from pathlib import Path

from revstore.errors import CorruptionError

ADVICE = (
    "restore a backup, replace this member, or save what is readable with "
    "'revstore check DATA_DIR --salvage NEW_DIR'"
)


def damaged(path: Path, problem: str) -> CorruptionError:
    """Return the error for a file; ``problem`` continues a sentence about it."""
    return CorruptionError(f"{path} {problem}; {ADVICE}")
