"""etcd flags that have no effect in revstore.

Every etcd flag is either listed here or defined in ``flags``. Harmless values are
ignored silently; others produce a warning. A value is rejected if ignoring it would
weaken security or create a different cluster.
"""

from __future__ import annotations

import msgspec


class IgnoredFlag(msgspec.Struct, frozen=True):
    """A flag that has no effect."""

    reason: str
    silent: tuple[str, ...] = ()
    """Values that are ignored without a warning, usually just the default."""
    fatal: bool = False
    """Reject other values instead of logging a warning."""
    switch: bool = False
    """The flag can be given without a value."""


def _switch(reason: str, silent: str = "false") -> IgnoredFlag:
    return IgnoredFlag(reason, (silent,), switch=True)


_NO_TRACING = "tracing is not supported"
_PEER_PINGS = "dead peer connections are detected by pings"
_DISCOVERY_PINGS = "discovery pings its connection every 10 seconds"
_LOOPBACK = "the server does not connect to itself"

FLAGS: dict[str, IgnoredFlag] = {
    "max-snapshots": IgnoredFlag("snapshots are part of the store", ("5",)),
    "max-wals": IgnoredFlag("obsolete WAL files are always deleted", ("5",)),
    "backend-bbolt-freelist-type": IgnoredFlag("revstore does not use bbolt", ("",)),
    "memory-mlock": _switch("the storage engine manages its own memory"),
    "bootstrap-defrag-threshold-megabytes": IgnoredFlag(
        "defragmentation is done online", ("0",)
    ),
    "enable-pprof": _switch("pprof is a Go profiler"),
    "logger": IgnoredFlag("there is only one logger; see log-format", ("zap",)),
    "enable-distributed-tracing": _switch(_NO_TRACING),
    "distributed-tracing-address": IgnoredFlag(_NO_TRACING, ("localhost:4317",)),
    "distributed-tracing-service-name": IgnoredFlag(_NO_TRACING, ("etcd",)),
    "distributed-tracing-instance-id": IgnoredFlag(_NO_TRACING, ("",)),
    "distributed-tracing-sampling-rate": IgnoredFlag(_NO_TRACING, ("0",)),
    "v2-deprecation": IgnoredFlag("the v2 store is not supported", ("", "write-only")),
    "raft-read-timeout": IgnoredFlag(_PEER_PINGS, ("5s",)),
    "raft-write-timeout": IgnoredFlag(_PEER_PINGS, ("5s",)),
    "downgrade-check-time": IgnoredFlag(
        "downgrades do not need to be monitored", ("5s",)
    ),
    "initial-election-tick-advance": _switch(
        "a member always waits for a full election timeout", "true"
    ),
    "socket-reuse-address": IgnoredFlag(
        "SO_REUSEADDR is always enabled", ("false", "true"), switch=True
    ),
    "socket-reuse-port": IgnoredFlag(
        "two servers cannot share a port; use different ports",
        ("false",),
        fatal=True,
        switch=True,
    ),
    "client-cert-file": IgnoredFlag(_LOOPBACK, ("",)),
    "client-key-file": IgnoredFlag(_LOOPBACK, ("",)),
    "discovery-fallback": IgnoredFlag("the v2 proxy is not supported", ("exit",)),
    "discovery-keepalive-time": IgnoredFlag(_DISCOVERY_PINGS, ("2s",)),
    "discovery-keepalive-timeout": IgnoredFlag(_DISCOVERY_PINGS, ("6s",)),
}

RENAMED: dict[str, str] = {
    f"experimental-{name}": name
    for name in (
        "backend-bbolt-freelist-type",
        "bootstrap-defrag-threshold-megabytes",
        "compact-hash-check-time",
        "compaction-batch-limit",
        "compaction-sleep-interval",
        "corrupt-check-time",
        "distributed-tracing-address",
        "distributed-tracing-instance-id",
        "distributed-tracing-sampling-rate",
        "distributed-tracing-service-name",
        "downgrade-check-time",
        "enable-distributed-tracing",
        "memory-mlock",
        "peer-skip-client-san-verification",
        "snapshot-catchup-entries",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "watch-progress-notify-interval",
    )
}
"""Deprecated names, which are accepted with a warning that gives the new name."""

GATED: dict[str, str] = {
    "experimental-compact-hash-check-enabled": "CompactHashCheck",
    "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
    "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "experimental-initial-corrupt-check": "InitialCorruptCheck",
    "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}
"""Old boolean flags that became feature gates."""

_PROXY = "etcd 3.6 removed the v2 proxy"
_V2 = "etcd 3.6 removed the v2 API"
_V2_DISCOVERY = (
    "etcd 3.7 removed v2 discovery; use discovery-token and discovery-endpoints"
)

REMOVED: dict[str, str] = {
    "discovery": _V2_DISCOVERY,
    "discovery-proxy": _V2_DISCOVERY,
    "enable-v2": _V2,
    "experimental-enable-v2v3": _V2,
    "log-output": "etcd 3.5 removed it; use log-outputs",
    "log-package-levels": "etcd 3.5 removed it; use log-level",
    "next-cluster-version-compatible": "only etcd 3.4 has this flag; remove it",
    "proxy": _PROXY,
    "proxy-dial-timeout": _PROXY,
    "proxy-failure-wait": _PROXY,
    "proxy-read-timeout": _PROXY,
    "proxy-refresh-interval": _PROXY,
    "proxy-write-timeout": _PROXY,
}
"""Flags that etcd has removed. They are rejected on the command line, and ignored with
a warning in the environment and in YAML files, where old settings may remain."""

ALWAYS = "always enabled"

GATES: dict[str, str] = {
    "AllAlpha": "",
    "AllBeta": "",
    "CompactHashCheck": "",
    "FastLeaseKeepAlive": ALWAYS,
    "InitialCorruptCheck": "",
    "LeaseCheckpoint": "",
    "LeaseCheckpointPersist": "",
    "PriorityRequest": "requests are applied in order",
    "SetMemberLocalAddr": "the system chooses the local address",
    "StopGRPCServiceOnDefrag": "defragmentation does not interrupt service",
    "TxnModeWriteWithSharedBuffer": ALWAYS,
}
"""Known feature gates, each with the reason it has no effect ("" if supported)."""
