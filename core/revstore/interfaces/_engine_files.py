"""The directory of an ``EngineBackend``. Everything here raises OSError."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from revstore.common.platform import sync_directory

LOCK_NAME = "backend.lock"

_CREATING_NAME = "backend.creating"
"""Exists from when the directory was empty until the first open has succeeded."""
_NOT_THE_ENGINES = frozenset({LOCK_NAME, _CREATING_NAME, "directory.id"})


def begin_creation(directory: Path) -> bool:
    """Mark an empty directory; return whether its store has yet to be created."""
    if not engine_files(directory):
        (directory / _CREATING_NAME).touch(0o600)
        sync_directory(directory)
    return (directory / _CREATING_NAME).exists()


def finish_creation(directory: Path) -> None:
    """Remove the mark for good, before the store can get any data."""
    (directory / _CREATING_NAME).unlink()
    sync_directory(directory)


def engine_files(directory: Path) -> list[Path]:
    return [path for path in directory.iterdir() if path.name not in _NOT_THE_ENGINES]


def remove_engine_files(directory: Path) -> None:
    for path in engine_files(directory):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def size_of_files(directory: Path) -> int:
    size = 0
    for folder, _, names in _walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                size += os.stat(os.path.join(folder, name)).st_size
    return size


def sync_directories(directory: Path) -> None:
    for folder, _, _ in _walk(directory):
        with suppress(FileNotFoundError):
            sync_directory(Path(folder))


def _walk(directory: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    def on_error(error: OSError) -> None:
        # An engine's own threads may remove files and folders at any time.
        if not isinstance(error, FileNotFoundError):
            raise error

    return os.walk(directory, onerror=on_error)
