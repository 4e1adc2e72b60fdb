"""The plugin's options."""

from __future__ import annotations

from typing import Annotated

import msgspec

from revstore.plugin import Secret


class PostgresOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Set these with ``--set postgres.NAME=VALUE``."""

    url: Secret = ""
    """A libpq URL or connection string; libpq's environment supplies the rest."""
    store: Annotated[str, msgspec.Meta(pattern=r"^[\w.:-]{1,128}\Z")] = "default"
    """The store's name. Stores with different names can share a database."""
    schema: str = ""
    """The schema of the tables; by default, the first one on the search path."""
    snapshot_bytes: Annotated[int, msgspec.Meta(ge=1)] = 32 << 20
    """Log growth between snapshots; at least half of the last snapshot's size."""
    timeout_s: Annotated[float, msgspec.Meta(ge=0.1, le=3600)] = 5.0
    """Time limit for connecting and for each statement."""
