"""Defragments a stopped member's backend."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from revstore.common.file_kinds import wrong_kind
from revstore.errors import ConfigError
from revstore_commands.offline.datadir import open_existing
from revstore_member.replica.damage.repair_files import check_in_place
from revstore_member.replica.startup.bootstrap import PluginFactory
from revstore_member.replica.startup.checks import read_applied_index
from revstore_member.replica.startup.datadir import manifest_backend
from revstore_member.replica.startup.stopped_member import (
    NO_OPTIONS,
    SourceOptions,
    empty_backend_error,
)
from revstore_member.state.migrations import migrate
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store


def defragment(
    path: Path, plugins: PluginFactory, options: SourceOptions = NO_OPTIONS
) -> tuple[int, int]:
    """Verify and shrink the backend's files; return their size before and after.

    Raises:
        ConfigError: ``path`` is not a revstore data directory, or the backend is empty.
        CorruptionError: the data is damaged; it was not changed.
        LockedError: another process has the directory open.
        StorageError: the files cannot be read, or there is no space for a copy.
    """
    check_in_place(path)
    if manifest_backend(path) is None:
        raise ConfigError(wrong_kind(path, "a revstore data directory"))
    with ExitStack() as stack:
        backend, _, directory = open_existing(path, options, plugins, stack)
        if backend.capabilities.persistent and not read_applied_index(backend):
            raise empty_backend_error(path)
        directory.record_layers()
        before = backend.stats().size_bytes
        # The member's quota is unknown here, and it may allow no more than this.
        backend.set_quota(before)
        migrate(backend)
        store = Store(backend, StoreOptions(compaction_hashes=False))
        while store.compaction_pending():
            if not store.compaction_step():
                store.flushes.flush()
        store.flushes.flush()
        store.close()
        for _step in backend.compact():
            pass
        return before, backend.stats().size_bytes
