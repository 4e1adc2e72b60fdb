"""System keyspaces: leases and their keys, alarms, users and members.

Like user keys, they are read through the overlays, but they have no history.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore.interfaces.backend import Backend, Pair
from revstore_member.state.mvcc.tables import LEASE_KEY, lease_key_bounds
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS, Layers


def system_get(layers: Layers, keyspace: str, key: bytes) -> bytes | None:
    """Return a key's latest value."""
    for layer in (layers.active, layers.flushing):
        if layer is not None:
            rows = layer.system.get(keyspace)
            if rows is not None and key in rows:
                return rows[key]
    return layers.snapshot.get(keyspace, key)


def system_scan(
    layers: Layers, keyspace: str, lo: bytes, hi: bytes | None
) -> list[Pair]:
    """Return the pairs with lo <= key < hi, sorted."""
    pairs: list[Pair] = []
    for part in layers.snapshot.scan(keyspace, lo, hi):
        pairs += part
    merged = system_changes(layers, keyspace, lo, hi)
    if not merged:
        return pairs
    merged = {**dict(pairs), **merged}
    return sorted((key, value) for key, value in merged.items() if value is not None)


def lease_key_pages(
    layers: Layers, backend: Backend, lease: int
) -> Iterator[list[bytes]]:
    """Yield a lease's keys, unsorted, as of when the first page is read."""
    lo, hi = lease_key_bounds(lease)
    changes = system_changes(layers, LEASE_KEY, lo, hi)
    # Open a new read view. It may include a flush that has just finished, whose changes
    # are also in ``changes``.
    with backend.snapshot() as snapshot:
        for pairs in snapshot.scan(LEASE_KEY, lo, hi, chunk=2 * PAGE_ROWS):
            yield [key[8:] for key, _ in pairs if key not in changes]
    if added := [key[8:] for key, value in changes.items() if value is not None]:
        yield sorted(added)


def system_changes(
    layers: Layers, keyspace: str, lo: bytes, hi: bytes | None
) -> dict[bytes, bytes | None]:
    """Return unflushed changes with lo <= key < hi; None means deleted."""
    changes: dict[bytes, bytes | None] = {}
    for layer in (layers.flushing, layers.active):
        if layer is not None and (rows := layer.system.get(keyspace)):
            changes |= {key: rows[key] for key in layer.system_keys(keyspace, lo, hi)}
    return changes
