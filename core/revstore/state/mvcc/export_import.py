"""Exports and imports a store's contents in a layout-independent form.

The contents consist of the log, the ``StoreState`` and the system keyspaces. Log rows
use the format of etcd's ``key`` bucket: the key holds the main revision, the sub
revision and a tombstone flag, and the value is the ``mvccpb.KeyValue``.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability, Pair, Snapshot
from revstore.proto.varint import varint
from revstore.state.mvcc.changes import INDEX_EVERY
from revstore.state.mvcc.changes_reader import log_batches
from revstore.state.mvcc.checked import checked
from revstore.state.mvcc.checked_view import checked_view
from revstore.state.mvcc.flush import FlushJob
from revstore.state.mvcc.layers import MISSING, Layers
from revstore.state.mvcc.meta_row import StoreState, read_state
from revstore.state.mvcc.overlay import Overlay
from revstore.state.mvcc.records import (
    decode_key,
    decode_lease,
    decode_mod_revision,
    decode_version,
    encode_kv,
)
from revstore.state.mvcc.system import system_get, system_scan
from revstore.state.mvcc.tables import (
    LEASE_KEY,
    SUPERSEDED,
    lease_key_bounds,
    lease_key_prefix,
    log_key,
    split_log_key,
)
from revstore.types import Event

_FLUSH_EVENTS = 50_000
_READ_ROWS = 256
"""Number of changes to read at a time. Pages are also bounded by size."""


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
        self._layers = Layers(snapshot, self.state.revision)

    @property
    def applied_index(self) -> int:
        return self.state.applied_index

    def log_rows(self) -> Iterator[list[Pair]]:
        """Yield lists of log rows, oldest first.

        Raises:
            CorruptionError: a row is damaged or, after the last list, missing.
            StorageError: the backend failed.
        """
        return (batch.pairs() for batch in log_batches(self._snapshot, _READ_ROWS))

    def system_get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Store.system_get``."""
        return system_get(self._layers, keyspace, key)

    def system_scan(
        self, keyspace: str, lo: bytes = b"", hi: bytes | None = None
    ) -> list[Pair]:
        """See ``Store.system_scan``."""
        return system_scan(self._layers, keyspace, lo, hi)

    def lease_keys(self, lease: int) -> list[bytes]:
        """See ``Store.lease_keys``."""
        pairs = self.system_scan(LEASE_KEY, *lease_key_bounds(lease))
        return [key[8:] for key, _ in pairs]


class LogLoader:
    """Fills an empty backend with log rows, oldest first.

    The backend can then be opened as a ``Store``. A crash leaves it with only part of
    the log.
    """

    def __init__(self, backend: Backend) -> None:
        """Start with an empty backend. Raises: StorageError."""
        self._backend = checked(backend)
        self._last_row_key = b""
        self._changed: set[bytes] = set()
        """Keys that the last revision changed."""
        self._durability = min(Durability.ORDERED, backend.capabilities.durability_max)
        self._layers = Layers(self._backend.snapshot(), 0)

    @property
    def revision(self) -> int:
        """Main revision of the last row, or 0 if there is none."""
        return int.from_bytes(self._last_row_key[:8], "big")

    def add(self, rows: list[Pair]) -> None:
        """Add the next rows.

        Raises:
            CorruptionError: the rows are malformed or out of order.
            StorageError: the backend failed.
        """
        # Never split a revision across flushes: its changes may supersede each other.
        if self._is_full() and rows[0][0][:8] != self._last_row_key[:8]:
            self._flush(StoreState(revision=self.revision))
        overlay = self._layers.active
        records = overlay.records
        keys = [decode_key(row) for _, row in rows]
        self._layers.prefetch(keys)
        for key, (row_key, row) in zip(keys, rows, strict=True):
            if row_key <= self._last_row_key or len(row_key) not in (17, 18):
                raise CorruptionError(
                    f"unexpected log row {row_key.hex()} after {self._last_row_key.hex()}"
                )
            main, sub, deleted = split_log_key(row_key)
            if row_key[:8] != self._last_row_key[:8]:
                self._changed = set()
            self._last_row_key = row_key
            prev_row = records.get(key, MISSING)
            if prev_row is MISSING:
                prev_row = self._layers.stored(key)
                if prev_row is None:
                    overlay.fresh.add(key)
            if not row:
                # etcd writes an empty row when a restore bumps the revision. We store
                # it under the empty key, which users cannot write.
                row = encode_kv(b"", main, main, 1, b"", 0)
            _move_lease(overlay, key, prev_row, None if deleted else row)
            records[key] = None if deleted else row
            pred = varint(decode_mod_revision(prev_row, key)) if prev_row else b"\x00"
            if key in self._changed:
                # See invariant 2 of ``write``.
                event, pred = overlay.pop_change(key, main)
                superseded = overlay.system.setdefault(SUPERSEDED, {})
                superseded[log_key(main, event.sub, event.deleted)] = event.kv
                prev_row = event.prev
            self._changed.add(key)
            if prev_row and not deleted and not decode_version(row) % INDEX_EVERY:
                overlay.indexed.append(len(overlay.events))
            overlay.events.append(Event(main, sub, key, row, deleted, prev_row))
            overlay.preds.append(pred)
            overlay.size += len(row)
            overlay.moved += len(prev_row or b"")

    def _is_full(self) -> bool:
        overlay = self._layers.active
        return (
            len(overlay.events) >= _FLUSH_EVENTS
            or overlay.size + overlay.moved >= self._backend.capabilities.flush_bytes
        )

    def finish(self, state: StoreState) -> None:
        """Write the remaining rows and ``state``, taking the revision from the rows.

        Nothing is synced. Raises: StorageError.
        """
        revision = max(self.revision, state.compact_revision, 1)
        self._flush(msgspec.structs.replace(state, revision=revision))
        self._layers.snapshot.close()

    def close(self) -> None:
        """Cancel the import."""
        self._layers.snapshot.close()

    def _flush(self, state: StoreState) -> None:
        job = FlushJob(self._backend, self._layers.active, state, self._durability)
        job.run()
        if job.error is not None:
            raise job.error
        self._layers.snapshot.close()
        self._layers = Layers(self._backend.snapshot(), state.revision)


def _move_lease(
    overlay: Overlay, key: bytes, prev_row: bytes | None, row: bytes | None
) -> None:
    old = decode_lease(prev_row) if prev_row else 0
    new = decode_lease(row) if row else 0
    if old != new:
        rows = overlay.system.setdefault(LEASE_KEY, {})
        if old:
            rows[lease_key_prefix(old) + key] = None
        if new:
            rows[lease_key_prefix(new) + key] = b""
