"""The lock file and format file that we keep alongside LMDB's own files.

LMDB allows access from multiple processes, but a store has a single owner (B-10), which
holds a lock on ``LOCK_FILE``.

The format file holds one line of text. It is needed because the two LMDB versions
cannot read each other's files and would report them as corrupt. Its layout number keeps
out programs that know only lower ones, so it is raised before a data file of that layout
is put in place.
The line ends with ``CREATING`` until the first data file is durable. From then on, a
missing or empty data file is damage, although LMDB would start a new one (B-34).
"""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path
from typing import NamedTuple

import lmdb

from revstore.errors import FormatError
from revstore.interfaces.plugin_tools import damaged, sync_directory, sync_file

LOCK_FILE = "owner.lock"
FORMAT_FILE = "format"
DATA_FILE = "data.mdb"
LAYOUT = 2
"""Version of the layout described in docs/design/backends.md."""
CREATING = " creating"
PROBE_BYTES = 1 << 20
SHORT_WRITE = -30772
"""MDB_SHORT_WRITE of LMDB 1.0, for which py-lmdb has no exception class."""

_FORMAT = re.compile(r"revstore-lmdb layout (\d++)(?: engine (\S++))?.*")


class StoredFormat(NamedTuple):
    """The contents of the format file."""

    layout: int
    engine: str


def check_format(directory: Path, engine: str) -> None:
    """Validate the format file, or create it if the directory is new.

    Raises:
        FormatError: the layout is newer, or the LMDB version differs.
        CorruptionError: the format file is damaged or lost, or the data file is lost.
        OSError: an I/O error.
    """
    stored = read_format(directory)
    if stored is not None and stored.engine != engine:
        raise FormatError(
            f"{directory} was written by LMDB {stored.engine}; set the engine option "
            "to match"
        )
    data = directory / DATA_FILE
    if data.exists() and data.stat().st_size:
        return
    # Layout 1 did not record whether its creation had finished.
    if stored is not None and stored.layout > 1 and not _is_creating(directory):
        raise damaged(data, "is empty" if data.exists() else "is missing")
    _write_format(directory, engine, CREATING)


def finish_creation(directory: Path, engine: str) -> None:
    """Record that the data file is durable, if it is new. Raises: OSError."""
    if _is_creating(directory):
        _write_format(directory, engine)


def _is_creating(directory: Path) -> bool:
    return CREATING in (directory / FORMAT_FILE).read_text("ascii", "replace")


def read_format(directory: Path) -> StoredFormat | None:
    """Return the format, or None for a new store. Raises: see ``check_format``."""
    path = directory / FORMAT_FILE
    if not path.exists():
        if (directory / DATA_FILE).exists():
            raise damaged(path, "is missing, so this is not a complete revstore store")
        return None
    text = path.read_text("ascii", "replace").strip()
    match = _FORMAT.fullmatch(text)
    if match is not None and int(match[1]) > LAYOUT:
        raise FormatError(
            f"{directory} has format {text!r}, but this version reads layout {LAYOUT}; "
            "use a newer revstore"
        )
    if match is None or int(match[1]) < 1 or match[2] not in ("0.9", "1.0"):
        raise damaged(path, f"is damaged: it contains {text[:60]!r}")
    return StoredFormat(int(match[1]), match[2])


def update_format(directory: Path, engine: str) -> None:
    """Record the current layout if necessary. Raises: see ``check_format``."""
    if read_format(directory) != (LAYOUT, engine):
        _write_format(directory, engine)


def _write_format(directory: Path, engine: str, suffix: str = "") -> None:
    """Write the format file atomically and durably."""
    partial = directory / (FORMAT_FILE + ".partial")
    partial.write_text(
        f"revstore-lmdb layout {LAYOUT} engine {engine}{suffix}\n", "ascii"
    )
    sync_path(partial)
    partial.rename(directory / FORMAT_FILE)
    sync_path(directory)


def describe_failure(exc: Exception, directory: Path) -> str:
    """Return the reason for a failed write, for an error message.

    LMDB does not give the reason for a short write; the usual one is a full disk.
    A probe write reveals the real OS error.
    """
    code = getattr(exc, "code", 0)
    if not isinstance(exc, lmdb.Error) or code not in (errno.EIO, SHORT_WRITE):
        return str(exc)
    try:
        from tempfile import TemporaryFile  # Slow to import, and rarely needed.

        with TemporaryFile(dir=directory) as probe:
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
