"""Replaces the files in a directory, which may be a mount point, in repeatable steps.

The new files are written to a hidden subdirectory, whose name shows how far the
replacement has come:

    .staged     the old files are in place, or partly deleted
    .incoming   the old files are gone, and the new ones are moving up
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

from revstore.common.platform import sync_directory
from revstore_member.replica.startup.manifest import INCOMING, STAGED


def move_in(place: Path, delete_old: Callable[[], None]) -> None:
    """Put the staged files in place, if there are any. Raises: OSError.

    ``delete_old`` must be durable when it returns.
    """
    staged, incoming = place / STAGED, place / INCOMING
    if staged.is_dir():
        delete_old()
        staged.rename(incoming)
    if not incoming.is_dir():
        return
    sync_directory(place)  # Or a crash could make the next attempt delete new files.
    for path in sorted(incoming.iterdir()):
        if (target := place / path.name).is_dir():
            shutil.rmtree(target)
        path.rename(target)
    sync_directory(place)
    sync_directory(incoming)
    incoming.rmdir()
    sync_directory(place)
