"""Checksums of a read view that do not depend on the backend or the data format."""

from __future__ import annotations

from contextlib import nullcontext

import google_crc32c

from revstore.common.steps import Steps, on_this_thread
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.listener import StateHashes
from revstore_member.backup import schema
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.checks.hashing import hash_kv
from revstore_member.state.mvcc.writes.layers import Layers

SYSTEM_BUCKETS = (schema.LEASES, schema.USERS, schema.ROLES)


def hash_state(snapshot: Snapshot) -> Steps[StateHashes]:
    """Hash the keys, leases, users and roles. Raises: StorageError."""
    rows = checked_view(snapshot)
    view = StoreView(rows)
    revision, compacted = view.state.revision, view.state.compact_revision
    layers = Layers(rows, revision)
    steps = hash_kv(layers, lambda: nullcontext(rows), compacted, revision)
    result = yield from on_this_thread(steps)
    buckets, crc = schema.system_buckets(view), 0
    for name in SYSTEM_BUCKETS:
        for _, row in buckets[name]:
            crc = google_crc32c.extend(crc, row)
    return StateHashes(revision, result.hash, crc)
