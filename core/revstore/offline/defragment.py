"""Defragments a stopped member's backend."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from revstore.errors import ConfigError
from revstore.offline.datadir import open_stopped_member
from revstore.replica.startup.bootstrap import PluginFactory
from revstore.replica.startup.datadir import manifest_backend
from revstore.state.mvcc.options import StoreOptions
from revstore.state.mvcc.store import Store


def defragment(path: Path, plugins: PluginFactory) -> tuple[int, int]:
    """Shrink the backend's files; return their size in bytes before and after.

    Raises:
        ConfigError: ``path`` is not a revstore data directory.
        LockedError: another process has the directory open.
        StorageError: the files cannot be read, or there is no space for a copy.
    """
    if manifest_backend(path) is None:
        raise ConfigError(f"{path} is not a revstore data directory")
    with ExitStack() as stack:
        _, backend = open_stopped_member(path, None, plugins, stack)
        before = backend.stats().size_bytes
        store = Store(backend, StoreOptions(compaction_hashes=False))
        while store.compaction_pending():
            if not store.compaction_step():
                store.flush()
        store.flush()
        store.close()
        for _ in backend.compact():
            pass
        return before, backend.stats().size_bytes
