"""Registers the ``sqlitelog`` write-ahead log."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from revstore.hookspecs import NoOptions, WalPlugin, hookimpl
from revstore.interfaces.wal import Wal
from revstore_sqlitelog.declarations import CAPABILITIES


def open_log(
    directory: Path, metadata: bytes, threaded: bool, options: NoOptions
) -> Wal:
    """Open the log. Raises: LockedError, CorruptionError, StorageError."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_sqlitelog.log import SqliteWal

    return SqliteWal(directory, metadata, threaded)


@hookimpl
def revstore_register_wal(register: Callable[[WalPlugin], None]) -> None:
    register(
        WalPlugin(
            name="sqlitelog",
            summary="A log in an SQLite table.",
            capabilities=CAPABILITIES,
            factory=open_log,
            api_version=2,
        )
    )
