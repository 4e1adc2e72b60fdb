"""Backup files in etcd's format: a bbolt database and its SHA-256 (32 bytes).

A backup in the format ``RVSTDUMP`` is read too; see ``dump``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from os import SEEK_END
from pathlib import Path

from revstore.common.file_kinds import BACKUP_KIND, UNKNOWN_KIND, file_kind, wrong_kind
from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.layer import Layer
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.backup.dump import DumpFile, is_dump
from revstore_member.layers.files import open_file

DIGEST_BYTES = 32
BLOCK_BYTES = 512
"""Database sizes are multiples of this, so a remainder indicates a checksum."""
READ_BYTES = 1 << 20

Database = BoltFile | DumpFile
"""The contents of a backup file, as etcd's buckets."""
Progress = Callable[[int], None]
"""Called with the number of bytes processed since the last call."""


def no_progress(size: int) -> None:
    """A progress callback that does nothing."""


def open_snapshot(
    path: Path, *, skip_hash_check: bool = False, progress: Progress = no_progress
) -> Database:
    """Verify a backup file and open its database.

    Raises:
        CorruptionError: the file is truncated, corrupt, or not a backup.
        StorageError: the file cannot be read.
    """
    try:
        size = path.stat().st_size
    except OSError as exc:
        raise StorageError(f"the snapshot {path} cannot be read: {exc}") from exc
    if not may_be_backup(path):
        raise CorruptionError(wrong_kind(path, "a backup"))
    has_digest = size % BLOCK_BYTES == DIGEST_BYTES
    # This detects a truncated file, with a better message than the checks below.
    reader = DumpFile if is_dump(path) else BoltFile
    database = reader(path, size - DIGEST_BYTES * has_digest)
    try:
        # A dump may lack the final checksum, but each of its frames has one.
        if skip_hash_check or (reader is DumpFile and not has_digest):
            return database
        if not has_digest:
            raise CorruptionError(
                f"{path} has no checksum at the end: it is a database from a data "
                "directory, or a partial snapshot. Save it again with 'etcdctl "
                "snapshot save'; if you are sure that it was copied while no server "
                "was running, 'revstore restore --skip-hash-check' accepts it"
            )
        _check_digest(path, size - DIGEST_BYTES, progress)
    except BaseException:
        database.close()
        raise
    return database


def open_own_snapshot(path: Path, layers: Layer | None) -> Database:
    """Like ``open_snapshot``, for a temporary file that was written through ``layers``."""
    if layers is None:
        return open_snapshot(path)
    try:
        with open_file(path, layers) as file:
            size = file.seek(0, SEEK_END) - DIGEST_BYTES
    except OSError as exc:
        raise StorageError(f"the snapshot {path} cannot be read: {exc}") from exc
    _check_digest(path, size, no_progress, layers)
    return BoltFile(path, size, layers)


def is_bare(path: Path) -> bool:
    """Return True for a database file without the checksum that ends a backup."""
    return path.is_file() and path.stat().st_size % BLOCK_BYTES == 0


def may_be_backup(path: Path) -> bool:
    """Return False for what is evidently something else, not just damaged."""
    return file_kind(path) in (BACKUP_KIND, UNKNOWN_KIND)


def _check_digest(
    path: Path, size: int, progress: Progress, layers: Layer | None = None
) -> None:
    digest = hashlib.sha256()
    try:
        with path.open("rb") if layers is None else open_file(path, layers) as file:
            remaining = size
            while remaining > 0 and (chunk := file.read(min(remaining, READ_BYTES))):
                digest.update(chunk)
                remaining -= len(chunk)
                progress(len(chunk))
            expected = file.read()
    except OSError as exc:
        raise StorageError(f"the snapshot {path} cannot be read: {exc}") from exc
    if digest.digest() != expected:
        raise CorruptionError(
            f"{path} is corrupt: its SHA-256 is {digest.hexdigest()}, expected "
            f"{expected.hex()}; copy it again, or use another backup"
        )
