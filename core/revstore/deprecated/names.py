"""Module attributes that were renamed or moved."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from revstore.deprecated.warn import warn

MOVED = {
    "revstore.HashAnswer": "revstore.HashResult",
    "revstore.RangeAnswer": "revstore.RangeResult",
    "revstore.aio.open_store": "revstore.aio.open",
    "revstore.client.AsyncLease": "revstore.aio.AsyncLease",
    "revstore.client.AsyncWatcher": "revstore.aio.AsyncWatcher",
    "revstore.client.Lease": "revstore.Lease",
    "revstore.client.LeaseInfo": "revstore.LeaseInfo",
    "revstore.client.WatchBatch": "revstore.WatchBatch",
    "revstore.client.Watcher": "revstore.Watcher",
    "revstore.interfaces.backend_tools.Forkable": "revstore.common.fork.Forkable",
}
CONSTANTS = {"revstore.aio.ROWS_A_CHUNK": 1000}


def old_name(module: str, name: str) -> Any:
    """Look up a name that a module no longer has. Raises: AttributeError."""
    path = f"{module}.{name}"
    if path in CONSTANTS:
        warn(path, "revstore no longer uses it")
        return CONSTANTS[path]
    if path not in MOVED:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    warn(path, f"use {MOVED[path]}")
    home, _, new_name = MOVED[path].rpartition(".")
    return getattr(import_module(home), new_name)
