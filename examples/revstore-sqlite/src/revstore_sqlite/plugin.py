"""Registers the ``sqlite`` backend."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from revstore.hookspecs import BackendPlugin, NoOptions, hookimpl
from revstore.interfaces.backend import Backend
from revstore_sqlite.declarations import CAPABILITIES


def open_backend(
    directory: Path, keyspaces: Sequence[str], options: NoOptions
) -> Backend:
    """Open the backend. Raises: LockedError, StorageError."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_sqlite.backend import SqliteBackend

    return SqliteBackend(directory, keyspaces)


@hookimpl
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    register(
        BackendPlugin(
            name="sqlite",
            summary="SQLite, from Python's standard library.",
            capabilities=CAPABILITIES,
            factory=open_backend,
            api_version=2,
        )
    )
