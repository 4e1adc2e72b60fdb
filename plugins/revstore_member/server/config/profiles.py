"""Workload profiles: named sets of defaults, explained in ``docs/configuration.md``."""

from __future__ import annotations

from typing import Any

import msgspec


class Profile(msgspec.Struct, frozen=True):
    """A workload profile."""

    summary: str
    settings: dict[str, Any]
    """Parsed values by flag name."""
    options: dict[tuple[str, str], dict[str, Any]] = {}
    """Plugin options by (kind, plugin); ignored for other plugins."""


PROFILES: dict[str, Profile] = {
    "read-heavy": Profile(
        "Many reads and watches, few writes; data that mostly fits in memory.",
        {"backend": "lmdb"},
    ),
    "large-data": Profile(
        "Writes to data larger than memory, or a disk that should be spared.",
        {"backend": "rocksdb"},
        {
            ("wal", "segment"): {
                "segment_bytes": 128 * 1024**2,
                "tail_bytes_max": 64 * 1024**2,
            },
            ("backend", "rocksdb"): {"write_buffer_bytes": 128 * 1024**2},
        },
    ),
    "network-disk": Profile(
        "Writes on a volume with limited IOPS, as in most clouds.",
        {"backend": "rocksdb"},
    ),
    "kubernetes": Profile(
        "Backing store for a Kubernetes API server.",
        {
            "backend": "lmdb",
            "quota-backend-bytes": 8 * 1024**3,
            "watch-progress-notify-interval": 5.0,
            "feature-gates": {"InitialCorruptCheck": True},
        },
    ),
    "embedded": Profile(
        "Embedded in an application: one member, small footprint, less logging.",
        {
            "backend": "lmdb",
            "consensus": "solo",
            "log-level": "warn",
            "log-format": "console",
        },
        {
            ("wal", "segment"): {
                "segment_bytes": 8 * 1024**2,
                "tail_bytes_max": 4 * 1024**2,
            },
            ("backend", "lmdb"): {"map_bytes": 64 * 1024**3},
        },
    ),
    "cache": Profile(
        "Caches, queues and locks: only the last seconds of history are kept.",
        {"backend": "lmdb", "auto-compaction-retention": "10s"},
    ),
}
