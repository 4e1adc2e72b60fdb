"""The lock file and format file that we keep alongside LMDB's own files.

LMDB allows access from multiple processes, but a store has a single owner (B-10), which
holds a lock on ``LOCK_FILE``.

The format file holds one line of text. It is needed because the two LMDB versions
cannot read each other's files and would report them as corrupt.
"""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from pathlib import Path

import lmdb

from revstore.common.platform import sync_directory, sync_file
from revstore.errors import CorruptionError, FormatError, StorageError

LOCK_FILE = "owner.lock"
FORMAT_FILE = "format"
DATA_FILE = "data.mdb"
LAYOUT = 1
"""Version of the layout described in docs/design/backends.md."""
PROBE_BYTES = 1 << 20


def check_format(directory: Path, engine: str) -> None:
    """Validate the format file, or create it if the directory is new.

    Raises:
        FormatError: the layout or the LMDB version differs.
        CorruptionError: the data file exists but the format file does not.
        OSError: an I/O error.
    """
    try:
        stored = (directory / FORMAT_FILE).read_text("ascii", "replace").split()
    except FileNotFoundError:
        if (directory / DATA_FILE).exists():
            raise CorruptionError(
                f"{directory} has {DATA_FILE} but no {FORMAT_FILE!r} file; "
                "it is not a complete revstore store"
            ) from None
        write_format(directory, engine)
        return
    if stored[:3] != ["revstore-lmdb", "layout", str(LAYOUT)]:
        raise FormatError(
            f"{directory} has format {' '.join(stored)!r}, but this version reads "
            f"layout {LAYOUT}; use a newer revstore"
        )
    if stored[3:] != ["engine", engine]:
        raise FormatError(
            f"{directory} has format {' '.join(stored)!r}; set the engine option "
            "to match"
        )


def write_format(directory: Path, engine: str) -> None:
    """Write the format file atomically and durably."""
    partial = directory / (FORMAT_FILE + ".partial")
    partial.write_text(f"revstore-lmdb layout {LAYOUT} engine {engine}\n", "ascii")
    sync_path(partial)
    partial.rename(directory / FORMAT_FILE)
    sync_path(directory)


def check_free_space(directory: Path, needed_bytes: int) -> None:
    """Raise StorageError unless the disk has room for a copy of the data."""
    free = shutil.disk_usage(directory).free
    if free < needed_bytes:
        raise StorageError(
            f"defragmenting {directory} needs {needed_bytes >> 20} MiB for a copy, but"
            f" only {free >> 20} MiB are free; free up space first"
        )


def describe_failure(exc: Exception, directory: Path) -> str:
    """Return the reason for a failed write, for an error message.

    LMDB reports a short write as an I/O error, although the usual cause is a full disk.
    A probe write reveals the real OS error.
    """
    if not isinstance(exc, lmdb.Error) or getattr(exc, "code", 0) != errno.EIO:
        return str(exc)
    try:
        with tempfile.TemporaryFile(dir=directory) as probe:
            probe.write(bytes(PROBE_BYTES))
            probe.flush()
    except OSError as probe_error:
        return probe_error.strerror or str(probe_error)
    return str(exc)


def sync_path(path: Path) -> None:
    """Sync a file or a directory. Raises: OSError."""
    if path.is_dir():
        sync_directory(path)
        return
    handle = os.open(path, os.O_RDONLY)
    try:
        sync_file(handle)
    finally:
        os.close(handle)
