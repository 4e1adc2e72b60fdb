"""The key sums at a revision depend only on the changes up to it."""

from __future__ import annotations

from random import Random

import pytest

from revstore.common.steps import finish
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.checks.key_sums import KeySums
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import REPLACED, put_key
from revstore_member.state.mvcc.writes import write
from tests.support.stores.backends import open_backend


def change(store, random):
    """Apply a transaction, which may change a key twice or leave a range tombstone."""
    txn = store.begin()
    keys = [b"%d" % number for number in random.sample(range(10), 4)]
    if random.random() < 0.2:
        if txn.maybe_add_tombstone(keys[0], b"z") is None:
            finish(txn.delete(keys[0], b"z", None))
    else:
        for key in keys:
            for action in random.choice(("p", "p", "p", "d", "dp", "pd")):
                if action == "p":
                    txn.put(key, random.randbytes(3))
                else:
                    txn.delete_key(key)
    txn.commit()


def flushed_sums(store):
    store.flushes.flush()
    while store.compaction_pending():
        store.compaction_step()
        store.flushes.flush()
    sums = KeySums(store.revision, store.compact_revision)
    sums.read(store.layers.snapshot)
    return sums.live, sums.history


@pytest.mark.parametrize("seed", range(8))
def test_flush_timing(tmp_path, monkeypatch, seed):
    """Sums from the middle of a flush equal those of a store that flushed there."""
    monkeypatch.setattr(write, "PAGE_ROWS", 2)
    eager = Store(open_backend("memory", tmp_path))
    lazy = Store(open_backend("memory", tmp_path), StoreOptions(range_tombstones=True))
    expected, requested = [], []
    for step in range(40):
        for store in (eager, lazy):
            change(store, Random(f"{seed}/{step}"))
        expected.append(flushed_sums(eager))
        requested.append(KeySums(lazy.revision, lazy.compact_revision))
        lazy.layers.active.key_sums.append(requested[-1])
        if step % 10 == 9:
            lazy.flushes.flush()
    assert [(sums.live, sums.history) for sums in requested] == expected
    assert len(set(expected)) > 30


@pytest.mark.parametrize("seed", range(16))
def test_etcds_format(tmp_path, seed):
    """A copy through etcd's rows has the same sums, at any stage of a compaction."""
    random = Random(seed)
    options = StoreOptions(compaction_batch_limit=5, compaction_hashes=False)
    store = Store(open_backend("memory", tmp_path), options)
    for _ in range(2):
        for _ in range(12):
            change(store, random)
        store.compact(store.revision - random.randrange(4))
        store.flushes.flush()
        for _ in range(seed):
            store.compaction_step()
    store.flushes.flush()
    view, backend = StoreView(store.layers.snapshot), open_backend("memory", tmp_path)
    with LogLoader(backend, tmp_path) as loader:
        for rows in view.log_batches():
            loader.add(rows)
        loader.finish(view.state)
    assert flushed_sums(Store(backend, options)) == flushed_sums(store)
    assert None not in flushed_sums(store)


def test_unknown_sums(tmp_path):
    """Rows ahead of their flush hide the history."""
    store = Store(open_backend("memory", tmp_path))
    batch = WriteBatch()
    batch.put(REPLACED, put_key(2, b"k"), b"row")
    store.backend.write(batch, Durability(0))
    store.renew_snapshot()
    assert flushed_sums(store) == (0, None)
