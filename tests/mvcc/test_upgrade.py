"""Stores of data format 1 are converted when they are opened.

``format_1.json`` has all rows of a store that format 1's own code wrote and left in the
middle of a compaction, and what that code read from it afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from zlib import crc32

import pytest
from tests.mvcc.harness import open_backend

from revstore.errors import FormatError, StorageError
from revstore.interfaces.backend import Backend, Durability, WriteBatch
from revstore.state.mvcc import upgrade
from revstore.state.mvcc.query import RangeQuery
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import FORMAT_1_INDEX, FORMAT_1_LOG
from revstore.state.mvcc.transfer import StoreView

OLD: dict[str, Any] = json.loads(
    Path(__file__).with_name("format_1.json").read_text("ascii")
)


def fill(backend: Backend) -> None:
    batch = WriteBatch()
    for keyspace, pairs in OLD["rows"].items():
        for key, value in pairs:
            batch.put(keyspace, bytes.fromhex(key), bytes.fromhex(value))
    backend.write(batch, min(Durability.SYNC, backend.capabilities.durability_max))


def check(store: Store) -> None:
    """The store reads as it did before."""
    first, head = OLD["compact_revision"], OLD["revision"]
    assert (store.compact_revision, store.revision) == (first, head)
    for revision in range(first, head + 1):
        result = store.range(RangeQuery(b"\x00", b"\x00", revision=revision))
        assert crc32(b"".join(result.kvs)) == OLD["ranges"][str(revision)], revision
    for revision in range(first + 1, head + 1):
        assert store.hash_kv(revision).hash == OLD["hashes"][str(revision)], revision
    events, _ = store.events(first, 10**6, 10**9)
    text = b"".join(
        b"%d %d %d " % (event.revision, event.sub, event.deleted) + event.kv
        for event in events
    )
    assert crc32(text) == OLD["events"]


def test_old_store_reads_as_before(make_backend: Callable[[], Backend]) -> None:
    """Ranges, events and hashes match at every revision, even after compaction."""
    backend = make_backend()
    fill(backend)
    with backend.snapshot() as snapshot, pytest.raises(FormatError, match="convert"):
        StoreView(snapshot)
    store = Store(backend)
    check(store)
    while store.compaction_pending():
        if not store.compaction_step():
            store.flush()
    store.flush()
    check(store)
    with backend.snapshot() as snapshot:
        for keyspace in (FORMAT_1_LOG, FORMAT_1_INDEX):
            assert not snapshot.count(keyspace, b"", None)
    store.close()
    backend.close()


def test_interrupted_conversion_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a crash at any write, the next open completes the conversion."""
    monkeypatch.setattr(upgrade, "BATCH_ROWS", 20)
    writes = 0
    while True:
        backend = open_backend("memory", tmp_path)
        fill(backend)
        left = writes
        write = backend.write

        def failing(batch: WriteBatch, level: Durability) -> None:
            nonlocal left
            if not left:
                raise StorageError("the power is gone")
            left -= 1
            write(batch, level)  # noqa: B023 - called in this turn only

        monkeypatch.setattr(backend, "write", failing)
        try:
            Store(backend).close()
        except StorageError:
            monkeypatch.setattr(backend, "write", write)
            store = Store(backend)
            check(store)
            store.close()
            writes += 1
        else:
            break
    assert writes > 3
