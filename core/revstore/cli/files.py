"""Backups and stopped members' directories, for the plugins' commands.

``flags`` are the options of ``revstore serve`` that locate a member's data: ``wal-dir``,
``config`` and ``set``.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from revstore.backup.file import BLOCK_BYTES, open_snapshot
from revstore.backup.summary import summarize
from revstore.cli.source import Flags, source_options, source_settings
from revstore.offline import versions
from revstore.offline.defragment import defragment
from revstore.offline.source import NO_OPTIONS
from revstore.offline.versions import StoredVersions
from revstore.plugin.manager import PluginManager

__all__ = [
    "Flags", "StoredVersions", "defragment_directory", "open_versions",
    "summarize_backup",
]  # fmt: skip


def open_versions(path: Path, flags: Flags) -> AbstractContextManager[StoredVersions]:
    """Open revstore's or etcd's files without changing them. Raises: RevstoreError."""
    options = source_options(source_settings(path, flags)) if flags else NO_OPTIONS
    return versions.open_versions(path, options)


def defragment_directory(path: Path, flags: Flags) -> tuple[int, int]:
    """Return the backend's size before and after. Raises: RevstoreError."""
    options = source_options(source_settings(path, flags))
    return defragment(path, PluginManager(), options)


def summarize_backup(file: Path) -> tuple[dict[str, Any], bool]:
    """Verify a backup; return etcdutl's fields, and whether it lacks a checksum."""
    is_bare = file.is_file() and file.stat().st_size % BLOCK_BYTES == 0
    with open_snapshot(file, skip_hash_check=is_bare) as database:
        return summarize(database, file), is_bare
