"""Registers the ``plainlmdb`` backend."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from revstore.hookspecs import BackendPlugin, NoOptions, hookimpl
from revstore.interfaces.backend import Backend
from revstore_plainlmdb.declarations import CAPABILITIES


def open_backend(
    directory: Path, keyspaces: Sequence[str], options: NoOptions
) -> Backend:
    """Open the backend. Raises: LockedError, StorageError."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_plainlmdb.backend import PlainLmdbBackend

    return PlainLmdbBackend(directory, keyspaces)


@hookimpl
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    register(
        BackendPlugin(
            name="plainlmdb",
            summary="LMDB, on the base class for engines.",
            capabilities=CAPABILITIES,
            factory=open_backend,
            api_version=2,
        )
    )
