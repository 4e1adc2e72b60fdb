"""Loading a store from etcd's history rows."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.records import encode_kv, encode_tombstone
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import log_key
from tests.support.lease_keys import lease_keys
from tests.support.store import compact, memory_backend


def test_key_changed_twice_in_one_revision(backend: Backend, tmp_path: Path) -> None:
    """The history keeps every change, and the last one determines the state."""
    rows = [
        (log_key(2, 0, False), encode_kv(b"a", 2, 2, 1, b"old", 0)),
        (log_key(3, 0, False), encode_kv(b"a", 2, 3, 2, b"", 7)),
        (log_key(3, 1, False), encode_kv(b"b", 3, 3, 1, b"", 0)),
        (log_key(3, 2, True), encode_tombstone(b"a")),
        (log_key(4, 0, True), encode_tombstone(b"b")),
        (log_key(4, 1, False), encode_kv(b"b", 4, 4, 1, b"", 0)),
        (log_key(5, 0, False), encode_kv(b"a", 5, 5, 1, b"new", 0)),
    ]
    loader = LogLoader(backend, tmp_path)
    for row in rows:
        loader.add(RowBatch.of([row]))
    loader.finish(StoreState())
    store = Store(backend)
    assert [e.kv for e in store.events(1, 10, 10**6)[0]] == [row for _, row in rows]
    assert lease_keys(store, 7) == []
    compact(store)
    with backend.snapshot() as snapshot:
        remaining = [
            row for part in StoreView(snapshot).log_batches() for row in part.pairs()
        ]
    assert remaining == [rows[5], rows[6]]


def test_rows_out_of_order_are_rejected(tmp_path: Path) -> None:
    """Out-of-order history is treated as corruption."""
    rows = RowBatch.of([(log_key(2, 0, False), b"\x0a\x01a")])
    with LogLoader(memory_backend(), tmp_path) as loader:
        loader.add(rows)
        with pytest.raises(CorruptionError):
            loader.add(rows)
