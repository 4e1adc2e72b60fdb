"""The options of the ``sharedfile`` consensus plugin."""

from __future__ import annotations

import msgspec


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Set these with ``--set sharedfile.NAME=VALUE``."""

    path: str = ""
    """The database file, which is the same for all members."""
    store: str = "default"
    """The store's name. Stores with different names can share a file."""
    snapshot_bytes: int = 32 << 20
    """Log growth between snapshots."""
