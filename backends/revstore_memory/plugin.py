"""The "memory" backend: sorted and volatile; the reference implementation."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from revstore.hookspecs import BackendPlugin, hookimpl
from revstore.interfaces.backend import Backend
from revstore_memory.declarations import CAPABILITIES


def make_backend(directory: Path, keyspaces: Sequence[str], options: Any) -> Backend:
    """Create an empty backend; ``directory`` is not used."""
    from revstore_memory.backend import MemoryBackend

    return MemoryBackend(keyspaces)


@hookimpl
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    register(
        BackendPlugin(
            name="memory",
            summary="sorted tables in memory; the log restores them after a restart",
            capabilities=CAPABILITIES,
            factory=make_backend,
        )
    )
