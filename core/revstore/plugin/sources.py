"""Discovers plugins without importing them.

Invariants:

1. Nothing is imported but the standard library; a plugin's module is a name here.
2. Names that this distribution ships are in a table, so that using them costs no
   look at the metadata of every installed distribution. The table says nothing that
   the entry points of the distribution do not say as well; a test compares them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

GROUP = "revstore"
OWN_DISTRIBUTION = "revstore"
IN_PROCESS = "(in process)"
"""Placeholder distribution for plugins added with ``PluginManager.register``."""

RESTRICT_VARIABLE = "REVSTORE_PLUGINS"

BUILTIN: dict[str, tuple[str, str]] = {
    "solo": ("consensus", "revstore_solo.plugin"),
    "raft": ("consensus", "revstore_raft.plugin"),
    "etcd": ("transport", "revstore_etcd.plugin"),
    "grpcio": ("transport", "revstore_grpcio.plugin"),
    "grpc": ("transport", "revstore_grpc.plugin"),
    "tcp": ("transport", "revstore_tcp.plugin"),
    "segment": ("wal", "revstore_wal.plugin"),
    "lmdb": ("backend", "revstore_lmdb.plugin"),
    "rocksdb": ("backend", "revstore_rocksdb.plugin"),
    "memory": ("backend", "revstore_memory.plugin"),
}
"""Kind and module of each plugin that this distribution ships, by name."""


class Source(msgspec.Struct, frozen=True):
    """An entry point: its name, module and distribution."""

    name: str
    module: str
    distribution: str
    version: str = ""

    def describe(self) -> str:
        """Distribution and version for messages."""
        return f"{self.distribution} {self.version}".rstrip()


def builtin_source(name: str) -> Source | None:
    """The shipped plugin of that name, or None."""
    entry = BUILTIN.get(name)
    return None if entry is None else Source(name, entry[1], OWN_DISTRIBUTION)


def normalized(distribution: str) -> str:
    """Normalize a distribution name for comparison (PEP 503)."""
    return re.sub(r"[-_.]+", "-", distribution).lower()


def allowed_distributions(environ: Mapping[str, str]) -> frozenset[str] | None:
    """Return the distributions allowed by REVSTORE_PLUGINS, or None if it is unset.

    revstore itself is always allowed. An empty value allows no others.
    """
    value = environ.get(RESTRICT_VARIABLE)
    if value is None:
        return None
    names = {normalized(part.strip()) for part in value.split(",") if part.strip()}
    return frozenset(names | {OWN_DISTRIBUTION})


def installed_sources(environ: Mapping[str, str], group: str = GROUP) -> list[Source]:
    """Return the allowed entry points, sorted by name and distribution."""
    from importlib import metadata

    allowed = allowed_distributions(environ)
    sources = set()
    for entry in metadata.entry_points(group=group):
        distribution = entry.dist.name if entry.dist is not None else "(unknown)"
        if allowed is not None and normalized(distribution) not in allowed:
            continue
        version = entry.dist.version if entry.dist is not None else ""
        module = entry.value.partition(":")[0].strip()
        sources.add((entry.name, distribution, version, module))
    return [
        Source(name, module, distribution, version)
        for name, distribution, version, module in sorted(sources)
    ]
