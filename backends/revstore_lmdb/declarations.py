"""The capabilities and options of the "lmdb" backend."""

from __future__ import annotations

from typing import Literal

import msgspec

from revstore.interfaces.backend import BackendCapabilities, Durability

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.SYNC,
    persistent=True,
    verify=True,
    compact=True,
    reuses_space=True,
)


class LmdbOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options for the "lmdb" backend; the defaults work for any store."""

    map_bytes: int = 1 << 40
    """Reserved address space in bytes; uses neither memory nor disk. If the system
    rejects it, smaller sizes are tried. A full map is enlarged automatically.
    """
    readers_max: int = 2048
    """Maximum number of open read views."""
    engine: Literal["0.9", "1.0"] = "0.9"
    """The LMDB version, which determines the file format. Versions cannot open each
    other's files.
    """
    readahead: bool | None = None
    """Also read a page's neighbors from disk, which warms the page cache sooner. Unless
    set, it is on while the file fits in memory; beyond that, reads fetch only the pages
    that they need.
    """
