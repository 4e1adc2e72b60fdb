"""System keyspaces: leases and their keys, alarms, users and members.

Like user keys, they are read through the overlays, but they have no history.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore.interfaces.backend import Backend, Pair
from revstore_member.state.mvcc.tables import (
    LEASE,
    LEASE_KEY,
    lease_key_bounds,
    lease_key_prefix,
)
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS, Layers


class SystemTables:
    """Reads and writes the system keyspaces. Reads may raise StorageError."""

    def __init__(self, layers: Layers) -> None:
        self._layers = layers

    def move_to(self, layers: Layers) -> None:
        """Continue on the layers that have replaced the store's old ones."""
        self._layers = layers

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """Return a key's latest value."""
        layers = self._layers
        for layer in (layers.active, layers.flushing):
            if layer is not None:
                rows = layer.system.get(keyspace)
                if rows is not None and key in rows:
                    return rows[key]
        return layers.snapshot.get(keyspace, key)

    def scan(
        self, keyspace: str, lo: bytes = b"", hi: bytes | None = None
    ) -> list[Pair]:
        """Return the pairs with lo <= key < hi, in key order."""
        pairs: list[Pair] = []
        for part in self._layers.snapshot.scan(keyspace, lo, hi):
            pairs += part
        merged = self.unflushed(keyspace, lo, hi)
        if not merged:
            return pairs
        merged = {**dict(pairs), **merged}
        return sorted(
            (key, value) for key, value in merged.items() if value is not None
        )

    def put(self, keyspace: str, key: bytes, value: bytes) -> None:
        """Set a key. It is visible immediately and flushed with the current entry."""
        overlay = self._layers.active
        overlay.system.setdefault(keyspace, {})[key] = value
        overlay.size += len(key) + len(value)
        overlay.dirty = True

    def delete(self, keyspace: str, key: bytes) -> None:
        """Delete a key, with the same guarantees as ``put``."""
        overlay = self._layers.active
        overlay.system.setdefault(keyspace, {})[key] = None
        overlay.dirty = True

    def lease_exists(self, lease: int) -> bool:
        return self.get(LEASE, lease_key_prefix(lease)) is not None

    def lease_key_pages(self, backend: Backend, lease: int) -> Iterator[list[bytes]]:
        """Yield a lease's keys, unsorted, as of when the first page is read."""
        lo, hi = lease_key_bounds(lease)
        changes = self.unflushed(LEASE_KEY, lo, hi)
        # Open a new read view. It may include a flush that has just finished, whose
        # changes are also in ``changes``.
        with backend.snapshot() as snapshot:
            for pairs in snapshot.scan(LEASE_KEY, lo, hi, chunk=2 * PAGE_ROWS):
                yield [key[8:] for key, _ in pairs if key not in changes]
        if added := [key[8:] for key, value in changes.items() if value is not None]:
            yield sorted(added)

    def unflushed(
        self, keyspace: str, lo: bytes, hi: bytes | None
    ) -> dict[bytes, bytes | None]:
        """Return unflushed changes with lo <= key < hi; None means deleted."""
        changes: dict[bytes, bytes | None] = {}
        for layer in (self._layers.flushing, self._layers.active):
            if layer is not None and (rows := layer.system.get(keyspace)):
                changes |= {
                    key: rows[key] for key in layer.system_keys(keyspace, lo, hi)
                }
        return changes
