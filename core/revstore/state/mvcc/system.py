"""System keyspaces: leases and their keys, alarms, users and members.

Like user keys, they are read through the overlays, but they have no history.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge

from revstore.interfaces.backend import Backend, Pair
from revstore.state.mvcc.layers import PAGE_ROWS, Layers
from revstore.state.mvcc.tables import LEASE_KEY, lease_key_bounds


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


def has_lease_key_outside(
    layers: Layers, lease: int, next_gap: Callable[[bytes], bytes | None]
) -> bool:
    """Return whether a lease has a key outside a set of ranges.

    ``next_gap`` returns the first key from its argument onward that is outside the
    ranges, or None. Keys inside a range are skipped with one seek, so a permission
    check does not get slower as the lease grows.
    """
    prefix, hi = lease_key_bounds(lease)
    position = next_gap(b"")
    while position is not None:
        for row_key in _stored_keys(layers, prefix + position, hi):
            key = row_key[8:]
            if (position := next_gap(key)) != key:
                break
            # Keys hidden by a range tombstone are still listed under their lease.
            if system_get(layers, LEASE_KEY, row_key) is not None and layers.get(key):
                return True
        else:
            break
    return False


def _stored_keys(layers: Layers, lo: bytes, hi: bytes | None) -> Iterator[bytes]:
    """Iterate over all layers' LEASE_KEY rows in order, including deleted ones."""
    pages = layers.snapshot.scan(LEASE_KEY, lo, hi, chunk=8)
    overlays = filter(None, (layers.active, layers.flushing))
    return merge(
        (key for pairs in pages for key, _ in pairs),
        *(overlay.system_keys(LEASE_KEY, lo, hi) for overlay in overlays),
    )


def system_changes(
    layers: Layers, keyspace: str, lo: bytes, hi: bytes | None
) -> dict[bytes, bytes | None]:
    """Return unflushed changes with lo <= key < hi; None means deleted."""
    changes: dict[bytes, bytes | None] = {}
    for layer in (layers.flushing, layers.active):
        if layer is not None and (rows := layer.system.get(keyspace)):
            changes |= {key: rows[key] for key in layer.system_keys(keyspace, lo, hi)}
    return changes
