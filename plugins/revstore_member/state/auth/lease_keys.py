"""Checks a lease's keys against a user's permissions, without listing them all."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge

from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import LEASE_KEY, lease_key_bounds
from revstore_member.state.mvcc.writes.layers import Layers


def find_lease_key_outside(
    store: Store, lease: int, next_gap: Callable[[bytes], bytes | None]
) -> bytes | None:
    """Return a lease's first key outside a set of ranges, if it has one.

    ``next_gap`` returns the first key from its argument onward that is outside the
    ranges, or None. Keys inside a range are skipped with one seek, so a permission
    check does not get slower as the lease grows.
    """
    prefix, hi = lease_key_bounds(lease)
    position = next_gap(b"")
    while position is not None:
        for row_key in _stored_keys(store.layers, prefix + position, hi):
            key = row_key[8:]
            if (position := next_gap(key)) != key:
                break
            # Keys hidden by a range tombstone are still listed under their lease.
            if store.system.get(LEASE_KEY, row_key) is not None and store.get(key):
                return key
        else:
            break
    return None


def _stored_keys(layers: Layers, lo: bytes, hi: bytes | None) -> Iterator[bytes]:
    """Iterate over all layers' LEASE_KEY rows in order, including deleted ones."""
    pages = layers.snapshot.scan(LEASE_KEY, lo, hi, chunk=8)
    overlays = filter(None, (layers.active, layers.flushing))
    return merge(
        (key for pairs in pages for key, _ in pairs),
        *(overlay.system_keys(LEASE_KEY, lo, hi) for overlay in overlays),
    )
