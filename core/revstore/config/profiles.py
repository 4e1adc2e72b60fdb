"""Workload profiles, which are named sets of defaults.

Explicit settings override a profile. ``docs/profiles.md`` has the reason for each
value.
"""

from __future__ import annotations

from typing import Any

import msgspec


class Profile(msgspec.Struct, frozen=True):
    """A workload profile."""

    name: str
    summary: str
    settings: dict[str, Any]
    """Values by etcd's flag name, typed as in the model."""
    options: dict[tuple[str, str], dict[str, Any]] = {}
    """Plugin options by (kind, plugin); ignored for other plugins."""


PROFILES: dict[str, Profile] = {
    profile.name: profile
    for profile in (
        Profile(
            "read-heavy",
            "Many reads and watches, few writes; data near the size of memory.",
            {
                "backend": "lmdb",
            },
        ),
        Profile(
            "write-heavy",
            "Mostly writes, or data larger than memory.",
            {
                "backend": "rocksdb",
                "compaction-batch-limit": 5000,
                "compaction-sleep-interval": 0.005,
            },
            {
                ("wal", "segment"): {
                    "segment_bytes": 128 * 1024**2,
                    "tail_bytes_max": 64 * 1024**2,
                }
            },
        ),
        Profile(
            "kubernetes",
            "The store behind a Kubernetes API server.",
            {
                "backend": "lmdb",
                "quota-backend-bytes": 8 * 1024**3,
                "watch-progress-notify-interval": 5.0,
                "feature-gates": {"InitialCorruptCheck": True},
            },
        ),
        Profile(
            "embedded",
            "Inside an application: small, one member, quiet.",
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
    )
}
"""All profiles by name."""
