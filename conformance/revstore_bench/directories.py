"""Chooses the directory for the stores."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from revstore.errors import UsageError
from revstore_bench.mounts import mount_of

MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs", "devtmpfs")
"""File systems on which a sync costs nothing, so that the wrong store may win."""
LARGE_TEMPORARY_FILES = Path("/var/tmp")


def choose_directory(given: Path | None) -> Path:
    """Return ``given``, or else a place on a disk.

    Raises:
        UsageError: all the usual places are in memory.
    """
    if place := given or place_on_disk():
        return place
    warning = memory_warning(Path(tempfile.gettempdir()))
    raise UsageError(f"{warning}; give a --directory on a disk")


def place_on_disk() -> Path | None:
    """Return the first of the usual places for temporary files that is on a disk."""
    for place in (Path(tempfile.gettempdir()), LARGE_TEMPORARY_FILES, Path.cwd()):
        if os.access(place, os.W_OK) and not memory_warning(place):
            return place
    return None


def memory_warning(directory: Path) -> str:
    """Return a warning if the directory is not on a disk, and otherwise ""."""
    if (mount := mount_of(directory)) and mount.kind in MEMORY_FILE_SYSTEMS:
        return (
            f"{directory} is in memory ({mount.kind}), where a sync costs nothing, so "
            "results from there say nothing about a disk"
        )
    return ""
