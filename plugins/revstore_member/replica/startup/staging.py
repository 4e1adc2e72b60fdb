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

from revstore.common.platform import sync_directory, sync_file
from revstore_member.replica.startup.manifest import INCOMING, STAGED


def move_in(place: Path, delete_old: Callable[[], None]) -> None:
    """Put the staged files in place, if there are any. Raises: OSError.

    ``delete_old`` must be durable when it returns.
    """
    staged, incoming = place / STAGED, place / INCOMING
    if staged.is_dir():
        delete_old()
        for kept in filter(Path.is_dir, (place / p.name for p in staged.iterdir())):
            shutil.rmtree(kept)
        staged.rename(incoming)
    if not incoming.is_dir():
        return
    sync_directory(place)  # Or a crash could make the next attempt delete new files.
    # A power failure may keep just half of a rename between two directories. So each
    # file is durable in its new place before it leaves the old one.
    _link_contents(incoming, place)
    shutil.rmtree(incoming)
    sync_directory(place)


def _link_contents(source: Path, target: Path) -> None:
    for path in sorted(source.iterdir()):
        new = target / path.name
        if path.is_dir():
            new.mkdir(exist_ok=True)
            _link_contents(path, new)
            continue
        new.unlink(missing_ok=True)
        try:
            new.hardlink_to(path)
        except OSError:  # Some file systems have no hard links.
            with open(shutil.copy(path, new), "rb") as copy:
                sync_file(copy.fileno())
    sync_directory(target)
