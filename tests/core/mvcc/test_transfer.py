"""Loading a store from etcd's history rows, and upgrading from data format 1.

``format_1.json`` holds every row of a store written by the format 1 code and stopped
mid-compaction, along with what that code read back from it.
"""

from __future__ import annotations

import itertools
import json
from contextlib import suppress
from pathlib import Path
from unittest.mock import DEFAULT, patch
from zlib import crc32

import pytest

from revstore.errors import CorruptionError, FormatError, StorageError
from revstore.interfaces.backend import Backend
from revstore.state.mvcc import upgrade
from revstore.state.mvcc.batches import RowBatch
from revstore.state.mvcc.export_import import StoreView
from revstore.state.mvcc.log_loader import LogLoader
from revstore.state.mvcc.meta_row import StoreState
from revstore.state.mvcc.records import encode_kv, encode_tombstone
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import FORMAT_1_INDEX, FORMAT_1_LOG, log_key
from revstore_conformance.backend.harness import contents, write_pairs
from tests.support.lease_keys import lease_keys
from tests.support.store import all_keys, compact, finish_compaction, memory_backend

FORMAT_1_FIXTURE = json.loads(Path(__file__).with_name("format_1.json").read_bytes())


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


def load_format_1(backend: Backend) -> None:
    for keyspace, pairs in FORMAT_1_FIXTURE["rows"].items():
        rows = [(bytes.fromhex(key), bytes.fromhex(value)) for key, value in pairs]
        write_pairs(backend, keyspace, rows)


def check_contents(store: Store) -> None:
    first, current = FORMAT_1_FIXTURE["compact_revision"], FORMAT_1_FIXTURE["revision"]
    assert (store.compact_revision, store.revision) == (first, current)
    for revision in range(first, current + 1):
        result = store.range(all_keys(revision))
        assert (
            crc32(b"".join(result.kvs)) == FORMAT_1_FIXTURE["ranges"][str(revision)]
        ), revision
    for revision in range(first + 1, current + 1):
        assert (
            store.hash_kv(revision).hash == FORMAT_1_FIXTURE["hashes"][str(revision)]
        ), revision
    events, _ = store.events(first, 10**6, 10**9)
    lines = (b"%d %d %d %s" % (e.revision, e.sub, e.deleted, e.kv) for e in events)
    assert crc32(b"".join(lines)) == FORMAT_1_FIXTURE["events"]


def test_upgrade_preserves_contents(backend: Backend) -> None:
    """Ranges, events and hashes match at every revision, even after compaction."""
    load_format_1(backend)
    with backend.snapshot() as snapshot, pytest.raises(FormatError, match="convert"):
        StoreView(snapshot)
    store = Store(backend)
    check_contents(store)
    finish_compaction(store)
    check_contents(store)
    assert not any(contents(backend, (FORMAT_1_LOG, FORMAT_1_INDEX)).values())


@pytest.mark.slow
def test_interrupted_upgrade_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a crash at any write, the next open completes the conversion."""
    monkeypatch.setattr(upgrade, "BATCH_ROWS", 20)
    for writes in itertools.count():
        load_format_1(backend := memory_backend())
        effects = [DEFAULT] * writes + [StorageError("power failure")]
        crash = patch.object(backend, "write", wraps=backend.write, side_effect=effects)
        with crash, suppress(StorageError):
            Store(backend).close()
            break
        check_contents(Store(backend))
    assert writes > 3
