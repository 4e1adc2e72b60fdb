"""The files that repairs keep in a data directory.

::

    cluster.json    the member's IDs and its peers' URLs, for when all else is damaged
    suspect         damage was found while running; the next start verifies every row
    diverged        the log contradicts the cluster's, so the member must not start
    damaged/        the data directory as it was before the last repair
    damaged.tmp/    the same, while the files are being moved

A log in a separate directory is set aside in ``.damaged`` on its own disk.

Invariants:

1. Files are only renamed, so setting them aside needs no space and loses nothing.
2. At most one damaged copy is kept.
3. After a crash at any step, the directory is either unchanged, or ``is_set_aside``
   holds and ``set_aside`` can be called again to finish.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

import msgspec

from revstore.common import logs
from revstore.common.directory_lock import DirectoryLock
from revstore.common.platform import make_durable, sync_directory, sync_file
from revstore.errors import DivergedError, StorageError
from revstore.replica.startup import open_marker
from revstore.replica.startup.datadir import (
    LOCK,
    MANIFEST,
    MEMBER,
    UNFINISHED,
    has_data,
)

LOG = logs.get(__name__)

CONTACTS = "cluster.json"
SUSPECT = "suspect"
DIVERGED = "diverged"
DAMAGED = "damaged"
MOVING = "damaged.tmp"
DAMAGED_LOG = ".damaged"


class Contacts(msgspec.Struct, frozen=True):
    """A member's identity, and the addresses of its cluster."""

    member_id: int
    cluster_id: int
    peer_urls: tuple[str, ...]


def read_contacts(data_dir: Path) -> Contacts | None:
    """Return the saved contacts, or None if they are missing or unreadable."""
    try:
        return msgspec.json.decode((data_dir / CONTACTS).read_bytes(), type=Contacts)
    except (OSError, ValueError):
        return None


def save_contacts(data_dir: Path, contacts: Contacts) -> None:
    """Save the contacts if they have changed; a failure is only logged."""
    if contacts != read_contacts(data_dir):
        _try_write(data_dir / CONTACTS, msgspec.json.encode(contacts))


def mark_suspect(data_dir: Path, damage: Exception) -> None:
    """Make the next start verify every row; a failure is only logged."""
    _try_write(data_dir / SUSPECT, f"{damage}".encode(errors="replace"))


def is_suspect(data_dir: Path) -> bool:
    """Return whether damage was found while the member was last running."""
    return (data_dir / SUSPECT).exists()


def clear_suspect(data_dir: Path) -> None:
    """Record that every row has been verified."""
    with suppress(OSError):  # The next start will verify them again.
        (data_dir / SUSPECT).unlink()


def mark_diverged(data_dir: Path, error: DivergedError) -> None:
    """Keep the member from starting, and so from voting; a failure is only logged."""
    _try_write(data_dir / DIVERGED, f"{error}".encode(errors="replace"))


def check_not_diverged(data_dir: Path) -> None:
    """Raise DivergedError if ``mark_diverged`` was called for this data."""
    marker = data_dir / DIVERGED
    if marker.exists() and has_data(data_dir):
        reason = marker.read_text(errors="replace").strip()
        raise DivergedError(f"{marker} records that {reason}")


def clear_diverged(data_dir: Path) -> None:
    """Record that the data is now the cluster's. Raises: OSError."""
    (data_dir / DIVERGED).unlink(missing_ok=True)


def is_set_aside(data_dir: Path) -> bool:
    """Return whether a repair has begun to move files, but not yet replaced them."""
    if (data_dir / MOVING).is_dir():
        return True
    if has_data(data_dir) or not (data_dir / DAMAGED).is_dir():
        return False
    return (data_dir / UNFINISHED).exists() or not (data_dir / MEMBER).exists()


def set_aside(data_dir: Path, wal_dir: Path | None) -> Path:
    """Move a member's files out of the way, and return where they are.

    Raises:
        LockedError: the directory is open.
        StorageError: a file cannot be moved.
    """
    try:
        lock = DirectoryLock(data_dir / LOCK)
        try:
            _move_files(data_dir, wal_dir)
        finally:
            lock.release()
    except OSError as exc:
        raise StorageError(f"cannot set the files of {data_dir} aside: {exc}") from exc
    return data_dir / DAMAGED


def _move_files(data_dir: Path, wal_dir: Path | None) -> None:
    moving, damaged = data_dir / MOVING, data_dir / DAMAGED
    if (
        wal_dir is not None
        and (data_dir / MEMBER).resolve() in wal_dir.resolve().parents
    ):
        wal_dir = None  # It moves with the member directory.
    if not moving.is_dir():
        if is_set_aside(data_dir):
            return
        _remove(damaged)
        if wal_dir is not None:
            _remove(wal_dir / DAMAGED_LOG)
        make_durable(moving)
    if wal_dir is not None:
        names = [path.name for path in wal_dir.iterdir() if _is_log_file(path)]
        _move(wal_dir, sorted(names), wal_dir / DAMAGED_LOG)
    _move(data_dir, [MEMBER, MANIFEST, open_marker.NAME, SUSPECT], moving)
    moving.rename(damaged)
    sync_directory(data_dir)


def _is_log_file(path: Path) -> bool:
    return path.name != "lost+found" and not path.name.startswith(".")


def _move(source: Path, names: list[str], target: Path) -> None:
    make_durable(target)
    for name in names:
        with suppress(FileNotFoundError):
            (source / name).rename(target / name)
    sync_directory(target)
    sync_directory(source)


def _remove(directory: Path) -> None:
    if directory.exists():
        shutil.rmtree(directory)
        sync_directory(directory.parent)


def _try_write(path: Path, content: bytes) -> None:
    partial = path.with_name(f".{path.name}.tmp")
    try:
        with partial.open("wb") as file:
            file.write(content + b"\n")
            file.flush()
            sync_file(file.fileno())
        partial.rename(path)
        sync_directory(path.parent)
    except OSError as exc:
        LOG.warn("failed to write a file", path=str(path), error=f"{exc}")
