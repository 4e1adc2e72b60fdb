"""HashKV: etcd's test vectors and cost limits."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from revstore import errors
from revstore.interfaces.backend import Backend
from revstore.proto import rpc_pb2
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from tests.plugins.member.state.mvcc.harness import Harness
from tests.support.store import (
    compact,
    delete,
    finish_compaction,
    hash_all,
    memory_backend,
    outcome,
    put,
    put_keys,
)

UNCOMPACTED = {
    2: 2587454935,
    3: 1827592406,
    4: 1562576432,
    5: 779336658,
    6: 708197726,
    7: 40959660,
    8: 2203869934,
}
"""Hashes from etcd 3.4.23 by revision, before any compaction."""

COMPACTED = {
    4: {5: 533074032, 6: 109716306, 7: 2292338640, 8: 70112831},
    6: {7: 1358159769, 8: 4215831843},
    7: {8: 1675033805},
}
"""Hashes after compaction, keyed by compact revision and then by revision."""


def write_history(store: Store) -> None:
    put(store, b"a", b"1")
    put(store, b"b", b"2")
    delete(store, b"a")
    put(store, b"b", b"3")
    txn = store.begin()
    txn.put(b"c", b"x")
    txn.put(b"d", b"")
    txn.commit()
    delete(store, b"c", b"e")
    put(store, b"a", b"again")


@pytest.mark.parametrize("flush", [False, True])
def test_hashes_match_etcd(backend: Backend, flush: bool) -> None:
    """Hashes match etcd's, flushed or not, both before and after compaction."""
    store = Store(backend)
    write_history(store)
    if flush:
        store.flushes.flush()
    assert {
        revision: store.hash_kv(revision).hash for revision in UNCOMPACTED
    } == UNCOMPACTED
    for compacted, hashes in COMPACTED.items():
        store.compact(compacted)
        for _ in ("before the rows are removed", "after"):
            for revision, expected in hashes.items():
                result = store.hash_kv(revision)
                assert (result.hash, result.compact_revision) == (expected, compacted)
            finish_compaction(store, flush=False)


def test_zero_means_current_revision(store: Store) -> None:
    """HashKV at revision 0 hashes and reports the current revision."""
    write_history(store)
    result = store.hash_kv()
    assert (result.hash, result.hash_revision) == (UNCOMPACTED[8], 8)


def test_compaction_hash_is_kept(store: Store) -> None:
    """HashKV still returns the hashes of the last ten compactions.

    Members compare these hashes to detect divergence, so a member that compacted
    earlier must still have them.
    """
    for number in range(14):
        put(store, b"key", b"%d" % number)
    for revision in range(2, 14):
        before = store.hash_kv(revision)
        compact(store, revision)
        assert store.hash_kv(revision) == before
    assert store.hash_kv(4).compact_revision == 3
    assert outcome(store.hash_kv, 3) == errors.COMPACTED


def test_compaction_hash_can_be_disabled(backend: Backend) -> None:
    """With ``compaction_hashes`` off, no hash is cached and HashKV still works."""
    store = Store(backend, StoreOptions(compaction_hashes=False))
    write_history(store)
    compact(store, 6)
    assert store.hash_kv(6).compact_revision == 6
    assert store.hash_kv(8).hash == COMPACTED[6][8]


def test_hash_job_is_isolated(store: Store) -> None:
    """A hash computed in steps ignores changes made after it started."""
    write_history(store)

    def check():
        result = yield from store.hash_kv_steps(7, rows=1)
        assert result.hash == UNCOMPACTED[7]

    for _ in check():
        put(store, b"b", b"later")
        store.compact(store.revision)
        store.flushes.flush()
        store.compaction_step()


def test_compaction_hash_accounts_for_tombstones() -> None:
    """If no keys are live at R, the cached hash omits the rows deleted at R.

    During compaction, etcd's keep set holds the deletions at R. An earlier HashKV call
    sees an empty keep set, which means "hash everything".
    """
    harness = Harness(memory_backend)
    store, model = harness.store, harness.model
    harness.apply(rpc_pb2.PutRequest(key=b"a", value=b"v"))
    harness.apply(rpc_pb2.CompactionRequest(revision=2))
    harness.compact_physically()
    harness.apply(rpc_pb2.DeleteRangeRequest(key=b"a"))
    assert store.hash_kv(3).hash == model.hash_kv(3, 2)
    harness.apply(rpc_pb2.CompactionRequest(revision=3))
    harness.compact_physically()
    assert store.hash_kv(3).hash == model.hash_kv(3, 2, compacting=True)
    assert model.hash_kv(3, 2) != model.hash_kv(3, 2, compacting=True)


def test_unflushed_compaction_does_not_change_hash(store: Store) -> None:
    """The hash is stable between a compaction's last step and its flush."""
    for key in (b"a", b"a", b"b", b"b"):
        put(store, key)
    store.compact(4)
    expected = store.hash_kv(5)
    store.flushes.flush()
    while store.compaction_pending():
        assert store.compaction_step() or not store.compaction_pending()
    assert store.hash_kv(5) == expected
    store.flushes.flush()
    assert store.hash_kv(5) == expected


def test_full_hash_covers_every_keyspace(store: Store) -> None:
    """Maintenance.Hash reflects both keys and system rows."""
    seen = {hash_all(store)}
    write_history(store)
    seen.add(hash_all(store))
    store.system.put("auth", b"user", b"row")
    seen.add(hash_all(store))
    assert len(seen) == 3


def test_rows_are_read_only_in_jobs(store: Store) -> None:
    """The steps themselves read no rows, so a cold disk cannot stall the loop."""
    compact(store, put_keys(store, b"z", *(b"k%d" % n for n in range(200))))
    delete(store, b"k", b"l")
    store.flushes.flush()
    put(store, b"z")
    steps = store.hash_kv_steps(0)
    reads = dict.fromkeys(("get", "get_many", "scan", "_scan", "_seed"))
    while True:
        try:
            with patch.multiple(CheckedView, **reads):
                job = next(steps)
        except StopIteration as end:
            result = end.value
            break
        job.run()
    assert result == store.hash_kv()
