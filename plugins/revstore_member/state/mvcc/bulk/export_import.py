"""Exports a store's contents in a layout-independent form; ``log_loader`` imports it.

The contents consist of the log, the ``StoreState`` and the system keyspaces. Log rows
use the format of etcd's ``key`` bucket: the key holds the main revision, the sub
revision and a tombstone flag, and the value is the ``mvccpb.KeyValue``.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.history.changes_reader import log_batches
from revstore_member.state.mvcc.rows.meta_row import read_state
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.tables import (
    LEASE_KEY,
    lease_key_bounds,
)
from revstore_member.state.mvcc.writes.layers import Layers


class StoreView:
    """Reads a store's contents from a read view without opening the store."""

    def __init__(self, snapshot: Snapshot) -> None:
        """The caller must close ``snapshot``.

        Raises:
            FormatError: the data was written by a newer version.
            CorruptionError: the state row cannot be read.
            StorageError: the backend failed.
        """
        self._snapshot = snapshot = checked_view(snapshot)
        self.state = read_state(snapshot)
        self.system = SystemTables(Layers(snapshot, self.state.revision))

    @property
    def applied_index(self) -> int:
        return self.state.applied_index

    def log_batches(self) -> Iterator[RowBatch]:
        """See ``changes_reader.log_batches``."""
        return log_batches(self._snapshot)

    def lease_keys(self, lease: int) -> list[bytes]:
        """Return the keys that are attached to a lease, sorted."""
        pairs = self.system.scan(LEASE_KEY, *lease_key_bounds(lease))
        return [key[8:] for key, _ in pairs]
