"""Discovers plugins without importing them."""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from revstore.hookspecs import GROUP

CORE_DISTRIBUTION = "revstore"
IN_PROCESS = "(in process)"
"""Placeholder distribution for plugins added with ``PluginManager.register``."""

RESTRICT_VARIABLE = "REVSTORE_PLUGINS"

BUILTIN: dict[str, tuple[str, str]] = {
    "solo": ("consensus", "revstore_solo.plugin"),
    "raft": ("consensus", "revstore_raft.plugin"),
    "postgres": ("consensus", "revstore_postgres.plugin"),
    "etcd": ("transport", "revstore_etcd.plugin"),
    "grpcio": ("transport", "revstore_grpcio.plugin"),
    "grpc": ("transport", "revstore_grpc.plugin"),
    "tcp": ("transport", "revstore_tcp.plugin"),
    "segment": ("wal", "revstore_wal.plugin"),
    "lmdb": ("backend", "revstore_lmdb.plugin"),
    "rocksdb": ("backend", "revstore_rocksdb.plugin"),
    "memory": ("backend", "revstore_memory.plugin"),
    "encrypt": ("layer", "revstore_encrypt.plugin"),
}
"""Each built-in plugin's kind and module. This duplicates our entry points (a test
keeps them in sync) so that startup need not scan every installed distribution.
"""

SERVER_COMMANDS: dict[str, str] = {
    "serve": "revstore_commands.serve.plugin",
    "restore": "revstore_commands.offline.plugin",
    "migrate": "revstore_commands.offline.plugin",
    "scale-down": "revstore_features.membership.plugin",
    "check": "revstore_commands.offline.plugin",
    "config": "revstore_commands.serve.plugin",
    "ctl": "revstore_commands.ctl.plugin",
}
"""Like ``BUILTIN``, for the commands that run, maintain or call a server."""

FEATURES: dict[str, str] = {
    "membership": "revstore_features.membership.plugin",
    "integrity": "revstore_features.integrity.plugin",
    "audit": "revstore_features.audit.plugin",
    "clients": "revstore_features.clients.plugin",
    "activity": "revstore_features.activity.plugin",
    "gateway": "revstore_features.gateway.plugin",
    "metrics": "revstore_features.metrics.plugin",
    "security": "revstore_features.security.plugin",
}
"""The module of each plugin on the member's hooks, which are called in this order.

Membership may rewrite the settings that the checks of integrity then judge.
A later feature sees a call first, so the audit log is spared the calls over a limit.
"""
REQUIRED_FEATURES = ("integrity",)
"""A server does not start without these."""


class Source(msgspec.Struct, frozen=True):
    """An entry point: its name, module and distribution."""

    name: str
    module: str
    distribution: str
    version: str = ""

    def describe(self) -> str:
        return f"{self.distribution} {self.version}".rstrip()


def _normalize(distribution: str) -> str:
    """Normalize a distribution name for comparison (PEP 503)."""
    return re.sub(r"[-_.]+", "-", distribution).lower()


def installed_sources(environ: Mapping[str, str], group: str = GROUP) -> list[Source]:
    """Return revstore's entry points, plus those that REVSTORE_PLUGINS allows."""
    from importlib import metadata

    names = environ.get(RESTRICT_VARIABLE, "").split(",")
    allowed = {CORE_DISTRIBUTION, *(_normalize(name.strip()) for name in names)}
    sources = set()
    for entry in metadata.entry_points(group=group):
        dist, module = entry.dist, entry.value.partition(":")[0].strip()
        name, version = (dist.name, dist.version) if dist else ("(unknown)", "")
        if RESTRICT_VARIABLE not in environ or _normalize(name) in allowed:
            sources.add(Source(entry.name, module, name, version))
    return sorted(sources, key=lambda s: (s.name, s.distribution, s.version, s.module))
