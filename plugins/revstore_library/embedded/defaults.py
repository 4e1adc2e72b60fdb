"""The plugins and plugin options that an embedded store has unless told otherwise."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from revstore.plugin.kinds import Kind


class Defaults(msgspec.Struct, frozen=True):
    plugins: Mapping[Kind, str]
    options: Mapping[tuple[Kind, str], Mapping[str, Any]]
    """By (kind, plugin), as in a profile; other plugins get no options."""


DURABLE = Defaults(
    {"backend": "lmdb", "wal": "segment", "consensus": "solo"},
    # Smaller segments than a server's, because most embedded stores are small.
    {("wal", "segment"): {"segment_bytes": 8 << 20}},
)
TEMPORARY = Defaults(
    {**DURABLE.plugins, "backend": "memory"},
    {("wal", "segment"): {"segment_bytes": 1 << 20, "unsafe_no_fsync": True}},
)
