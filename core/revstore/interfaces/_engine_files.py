"""The directory of an ``EngineBackend`` or a ``RecordLog``.

Everything here raises OSError.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Literal, get_args

from revstore.common.directory_lock import DirectoryLock
from revstore.common.platform import sync_directory, sync_file
from revstore.common.witness import WITNESS_NAME, decode_witness, encode_witness
from revstore.errors import StorageError

LOSS_CAUSE = "one of its files is missing, damaged or outdated"

Owner = Literal["backend", "log"]
"""Names the files OWNER.lock and OWNER.creating. The second exists from when the
directory was empty until the first open has succeeded."""

_NOT_THE_ENGINES = frozenset(
    [
        f"{owner}.{suffix}"
        for owner in get_args(Owner)
        for suffix in ("lock", "creating")
    ]
    + ["directory.id", "lost+found"]
)

_openers: dict[Path, int] = {}
"""The process that has opened each directory. A forked child inherits the entries."""


class EngineLock:
    """Keeps out other owners, and children that were forked while it was held.

    Engines keep state per process and file. In such a child, SQLite would reuse the
    parent's index of its log, and lose what it writes.
    """

    def __init__(self, directory: Path, owner: Owner) -> None:
        """Lock the directory. Also raises LockedError and StorageError."""
        self._directory = directory.resolve()
        self._lock = DirectoryLock(directory / f"{owner}.lock")
        opener = _openers.setdefault(self._directory, os.getpid())
        if opener != os.getpid():
            self._lock.release()
            raise StorageError(
                f"{directory} cannot be opened: process {opener} had it open when it "
                "forked this one, and the engine's state does not survive a fork; open "
                "the store only after the fork, or start this process with 'spawn'"
            )

    def release(self) -> None:
        _openers.pop(self._directory, None)
        self._lock.release()


def begin_creation(directory: Path, owner: Owner) -> bool:
    """Mark an empty directory; return whether its store has yet to be created."""
    if not engine_files(directory):
        (directory / f"{owner}.creating").touch(0o600)
        sync_directory(directory)
    return (directory / f"{owner}.creating").exists()


def finish_creation(directory: Path, owner: Owner) -> None:
    """Remove the mark for good, before the store can get any data."""
    (directory / f"{owner}.creating").unlink()
    sync_directory(directory)


def has_witness(directory: Path) -> bool:
    return (directory / WITNESS_NAME).exists()


def read_witness(directory: Path) -> int:
    """Return the number of the last write that is known to be durable, or 0."""
    with suppress(FileNotFoundError):
        if witness := decode_witness((directory / WITNESS_NAME).read_bytes()):
            return witness[1]
    return 0


def write_witness(directory: Path, number: int) -> None:
    handle = os.open(directory / WITNESS_NAME, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.pwrite(handle, encode_witness(0, number), 0)
    finally:
        os.close(handle)


def engine_files(directory: Path) -> list[Path]:
    return list(filter(_is_the_engines, directory.iterdir()))


def _is_the_engines(path: Path) -> bool:
    # A disk's root may have snapshots, the files that a repair has set aside, or .keep.
    return path.name not in _NOT_THE_ENGINES and not path.name.startswith(".")


def remove_engine_files(directory: Path) -> None:
    for path in engine_files(directory):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def size_of_files(directory: Path) -> int:
    size = 0
    for folder, names in _walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                size += os.stat(os.path.join(folder, name)).st_size
    return size


def sync_files(directory: Path) -> None:
    """Sync the files of an engine that is closed."""
    for folder, names in _walk(directory):
        for path in (Path(folder, name) for name in names):
            if path.name not in _NOT_THE_ENGINES and path.is_file():
                with path.open("rb") as file:
                    sync_file(file.fileno())


def sync_directories(directory: Path) -> None:
    for folder, _ in _walk(directory):
        with suppress(FileNotFoundError):
            sync_directory(Path(folder))


def _walk(directory: Path) -> Iterator[tuple[str, list[str]]]:
    def on_error(error: OSError) -> None:
        # An engine's own threads may remove files and folders at any time.
        if not isinstance(error, FileNotFoundError):
            raise error

    for folder, children, names in os.walk(directory, onerror=on_error):
        if folder == str(directory):
            children[:] = [c for c in children if _is_the_engines(directory / c)]
        yield folder, names
