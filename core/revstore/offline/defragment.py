"""Defragments the backend of a stopped member."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import msgspec

from revstore.errors import ConfigError
from revstore.interfaces.backend import Backend
from revstore.replica.startup.bootstrap import PluginFactory
from revstore.replica.startup.datadir import DataDir, manifest_backend, read_manifest
from revstore.state.mvcc.options import StoreOptions
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import KEYSPACES


class Defragmented(msgspec.Struct, frozen=True):
    """Size of the backend's files before and after."""

    before_bytes: int
    after_bytes: int


def defragment(path: Path, plugins: PluginFactory) -> Defragmented:
    """Reduce the files of a stopped member's backend to their minimum size.

    Raises:
        ConfigError: ``path`` is not a revstore data directory.
        LockedError: a process has it open.
        StorageError: the files cannot be read, or there is no space for a copy.
    """
    if manifest_backend(path) is None:
        raise ConfigError(f"{path} is not a revstore data directory")
    manifest = read_manifest(path)
    backend, wal = manifest["backend"], manifest["wal"]
    wal_dir = None
    if not (path / "member" / "wal").exists():
        wal_dir = Path(manifest["wal_dir"])
    with (
        closing(DataDir(path, wal_dir, backend, wal)) as directory,
        closing(
            plugins.make_backend(backend, directory.backend_path, KEYSPACES, {})
        ) as opened,
    ):
        before = opened.stats().size_bytes
        _finish_compaction(opened)
        for _ in opened.compact():
            pass
        return Defragmented(before, opened.stats().size_bytes)


def _finish_compaction(backend: Backend) -> None:
    """Finish any pending compactions."""
    store = Store(backend, StoreOptions(compaction_hashes=False))
    while store.compaction_pending():
        if not store.compaction_step():
            store.flush()
    store.flush()
    store.close()
