"""A store deletes more data than its volume has room for."""

from random import Random

import pytest

import revstore
from revstore.errors import DiskFullError
from tests.support.faults.volumes import leave_free, settled_free_bytes, small_volume

KEYS = 40
VALUE_BYTES = 500_000
FREE_BYTES = 8 << 20


@pytest.mark.slow
@pytest.mark.sample("lmdb-prefix", "rocksdb-lease")
@pytest.mark.parametrize("by", ["prefix", "lease", "key"])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_deletion_fits_on_a_full_volume(tmp_path, backend, by):
    """Watchers get every event, and the history stays readable, also after a restart."""
    random = Random(1)
    values = {b"job/%02d" % n: random.randbytes(VALUE_BYTES) for n in range(KEYS)}
    options = {"backend": backend, "wal_options": {"segment_bytes": 1 << 20}}
    with small_volume(tmp_path / "disk", "tmpfs", 400) as disk:
        with revstore.open(disk / "data", **options) as store:
            lease = store.lease(10**6)
            for key, value in values.items():
                before = store.put(key, value, lease=lease).revision
        with revstore.open(disk / "data", **options) as store:
            leave_free(disk / "neighbor", FREE_BYTES)
            with store.watch(prefix="job/") as watcher:
                if by == "prefix":
                    store.delete(prefix="job/")
                elif by == "lease":
                    store.revoke(lease.id)
                else:
                    for key in values:
                        store.delete(key)
                events = [watcher.next_event(timeout_s=60) for _ in values]
        assert [event.key for event in events] == list(values)
        assert events[-1].revision == before + (KEYS if by == "key" else 1)
        assert settled_free_bytes(disk) > FREE_BYTES // 2
        with revstore.open(disk / "data", **options) as store:
            assert store.count() == 0
            past = store.range(prefix="job/", revision=before)
            assert {pair.key: pair.value for pair in past} == values
            store.compact(store.revision)


def put_until_refused(store, keys):
    """Return how many of the keys got a small value."""
    for count, key in enumerate(keys):
        try:
            store.put(key, "small")
        except DiskFullError:
            return count
    return len(keys)


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [False, True])
def test_small_puts_are_refused_before_their_old_values_fill_the_volume(
    tmp_path, is_deleted
):
    """The store stays open, and a compaction makes room for the rest."""
    keys = [b"job/%02d" % number for number in range(100)]
    options = {"wal_options": {"segment_bytes": 1 << 20}}
    with small_volume(tmp_path / "disk", "tmpfs", 400) as disk:
        with revstore.open(disk / "data", **options) as store:
            for key in keys:
                store.put(key, bytes(VALUE_BYTES))
        leave_free(disk / "neighbor", 40 << 20)
        with revstore.open(disk / "data", **options) as store:
            if is_deleted:
                store.delete(prefix="job/")
            with pytest.raises(DiskFullError):
                store.txn([], [revstore.Put(key, "small") for key in keys])
            assert 5 < put_until_refused(store, keys) < len(keys)
            store.delete(prefix="job/")
            store.compact(store.revision, physical=True)
            store.put("after", "small")
