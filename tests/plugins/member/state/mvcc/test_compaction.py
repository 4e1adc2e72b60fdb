"""Compaction: correctness and cost."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from revstore import errors
from revstore.interfaces.backend import Backend, Pair, Snapshot
from revstore.proto import rpc_pb2
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.rows.records import decode_kv
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES, REPLACED, VERSIONS
from tests.plugins.member.state.mvcc.harness import Harness
from tests.support.store import (
    ALL,
    all_keys,
    compact,
    delete,
    finish_compaction,
    memory_backend,
    memory_store,
    outcome,
    put,
    put_keys,
)
from tests.support.stores.backends import open_backend


def count_rows(backend: Backend, keyspace: str = CHANGES) -> int:
    with backend.snapshot() as snapshot:
        return snapshot.count(keyspace, b"", None)


def compact_until_blocked(store: Store) -> None:
    store.compact(store.revision)
    store.flushes.flush()
    while store.compaction_step():
        store.flushes.flush()
    assert store.compaction_pending(), "should be waiting for the reader"


def test_reads_outside_the_history_are_rejected(store: Store) -> None:
    """Only revisions from the compact revision to the current one are readable."""
    for _ in range(3):
        put(store, b"a")
    store.compact(3)
    reads: list[Callable[[int], object]] = [
        lambda revision: store.get(b"a", revision),
        lambda revision: store.range(RangeQuery(b"a", revision=revision)).count,
        lambda revision: next(store.range_chunks(RangeQuery(b"a", revision=revision))),
        store.hash_kv,
    ]
    for read in reads:
        assert outcome(read, 2) == errors.COMPACTED
        assert read(3)
        assert outcome(read, 5) == errors.FUTURE_REV
    assert outcome(store.events, 2, 10, 10) == errors.COMPACTED


def test_compact_revision_is_validated(store: Store) -> None:
    """The compact revision must increase, and lie between 0 and the current one."""
    for _ in range(3):
        put(store, b"a")
    assert outcome(store.compact, -1) == errors.COMPACTED
    assert outcome(store.compact, 5) == errors.FUTURE_REV
    for revision in (0, 4):
        store.compact(revision)
        assert store.compact_revision == revision
        assert outcome(store.compact, revision) == errors.COMPACTED


def test_deletion_at_compact_revision_is_kept(backend: Backend) -> None:
    """A watch starting at the compact revision must see the DELETE there.

    etcd up to 3.5.15 dropped it (issues 18089 and 19179), so a client that resumed from
    the reported compact revision never saw the deletion.
    """
    store = Store(backend)
    put(store, b"a")
    revision = delete(store, b"a")
    put(store, b"b")
    compact(store, revision)
    events, _ = store.events(revision, 1, 1)
    assert [(event.key, event.deleted) for event in events] == [(b"a", True)]
    assert count_rows(backend) == 2
    compact(store)
    assert count_rows(backend) == 1
    assert count_rows(backend, VERSIONS) == count_rows(backend, REPLACED) == 0


def test_revision_never_decreases(backend: Backend) -> None:
    """A crash while compacting everything does not change the current revision.

    etcd before 3.5.13 derived it from the newest remaining row (issues 17780 and
    16693), and reused revisions if that row had been compacted away.
    """
    store = Store(backend, StoreOptions(compaction_batch_limit=1))
    put_keys(store, b"a", b"b", b"c")
    revision = delete(store, b"a", b"\x00")
    store.compact(revision)
    store.flushes.flush()
    for _ in range(3):
        store.compaction_step()
        store.flushes.flush()
        store.close()
        store = Store(backend)
        assert (store.revision, store.compact_revision) == (revision, revision)
    finish_compaction(store)
    assert put(store, b"d") == revision + 1


def test_compaction_resumes_after_crash(tmp_path: Path) -> None:
    """Flushed steps are kept, and the rest run after reopening."""
    options = StoreOptions(compaction_batch_limit=3, compaction_hashes=False)
    harness = Harness(lambda: open_backend("lmdb", tmp_path), options=options)
    for number in range(30):
        harness.apply(rpc_pb2.PutRequest(key=b"%d" % (number % 4), value=b"v"))
    harness.apply(rpc_pb2.CompactionRequest(revision=25))
    harness.flush()
    for _ in range(4):
        assert harness.store.compaction_step()
        harness.flush()
        harness.crash(reopen=True)
        assert harness.store.compaction_pending()
    harness.check_tables()
    harness.check_hashes()
    harness.close()


def test_work_is_proportional_to_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compaction reads only the rows changed since the previous compaction."""
    backend, options = memory_backend(), StoreOptions(compaction_hashes=False)
    store = Store(backend, options)
    for number in range(3000):
        put(store, b"%06d" % number)
    compact(store)
    put(store, b"000001", value=b"2")
    delete(store, b"000002")
    store.flushes.flush()
    store.close()
    rows: list[object] = []
    view = backend.snapshot
    monkeypatch.setattr(backend, "snapshot", lambda: RecordingSnapshot(view(), rows))
    compact(Store(store.backend, options))
    # Besides the changes, these are the neighbors that prove where each scan ends.
    assert len(rows) < 50
    assert count_rows(backend) == 3000


@dataclass
class RecordingSnapshot(Snapshot):
    """Records every row read."""

    inner: Snapshot
    rows: list[object]

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        self.rows.append(key)
        return self.inner.get(keyspace, key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(keyspace, key) for key in keys]

    def scan(self, *args: Any, **options: Any) -> Iterator[list[Pair]]:
        for pairs in self.inner.scan(*args, **options):
            self.rows += pairs
            yield pairs

    def close(self) -> None:
        self.inner.close()


def test_step_is_bounded() -> None:
    """A step reads no more rows than the batch limit."""
    store = memory_store(compaction_batch_limit=10)
    for number in range(100):
        put(store, b"key", value=b"%d" % number)
    store.compact(store.revision)
    store.flushes.flush()
    assert sum(iter(store.compaction_step, False)) >= 100 // 10


def test_reader_pins_its_revision(store: Store) -> None:
    """A range in progress completes even if its revision is compacted."""
    for key in (b"a", b"b", b"c", b"d"):
        put(store, key, value=b"old")
    chunks = store.range_chunks(ALL, rows=1)
    rows = next(chunks).kvs
    for key in (b"a", b"b", b"c", b"d"):
        put(store, key, value=b"new")
    delete(store, b"c")
    compact_until_blocked(store)
    for chunk in chunks:
        rows += chunk.kvs
    assert [row[-3:] for row in rows] == [b"old"] * 4
    finish_compaction(store)
    assert count_rows(store.backend) == 4


def test_abandoned_reader_does_not_block_compaction(store: Store) -> None:
    """Closing or dropping the iterator unpins its revision."""
    put_keys(store, b"a", b"b")
    chunks = store.range_chunks(ALL, rows=1)
    next(chunks)
    put_keys(store, b"a", b"b")
    compact_until_blocked(store)
    del chunks
    finish_compaction(store)


def test_scan_seeks_past_many_versions(store: Store) -> None:
    """Historical reads are correct when one of the keys has thousands of versions."""
    put_keys(store, b"a", b"z")
    for number in range(2500):
        put(store, b"m", value=b"%d" % number)
    delete(store, b"m")
    store.flushes.flush()
    for revision in (2, 3, 1500, 2502, 2503):
        result = store.range(all_keys(revision))
        values = {kv.key: kv.value for kv in map(decode_kv, result.kvs)}
        expected = {b"a": b"v", b"m": b"%d" % (revision - 3), b"z": b"v"}
        if revision in (2, 2503):
            del expected[b"m"]
        assert values == expected, revision
        assert result.count == len(expected)
