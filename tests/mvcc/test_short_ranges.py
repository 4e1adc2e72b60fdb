"""The cache of a read view's short ranges."""

from unittest.mock import Mock

import pytest
from tests.support.store import delete, memory_store, put

from revstore.state.mvcc import layers
from revstore.state.mvcc.query import RangeQuery
from revstore.state.mvcc.records import decode_key


def flush(store):
    job = store.begin_flush()
    job.run()
    store.end_flush(job)


def count_scans(store):
    snapshot = store.layers.snapshot
    snapshot.scan = Mock(wraps=snapshot.scan)
    return snapshot.scan


def keys(store, lo=b"a", **options):
    return list(map(decode_key, store.range(RangeQuery(lo, b"b", **options)).kvs))


def test_a_repeated_range_is_scanned_once_per_read_view():
    """Later reads see limits, unflushed changes, old revisions and the next flush."""
    store = memory_store()
    put(store, b"a1")
    revision = put(store, b"a2")
    flush(store)
    scans = count_scans(store)
    assert keys(store) == keys(store, limit=3) == [b"a1", b"a2"]
    assert scans.call_count == 1
    put(store, b"a0")
    delete(store, b"a2")
    scans.reset_mock()
    assert keys(store) == [b"a0", b"a1"]
    assert keys(store, revision=revision) == [b"a1", b"a2"]
    assert not scans.called
    flush(store)
    assert keys(store) == [b"a0", b"a1"]
    assert keys(store, limit=1) == [b"a0"]


@pytest.mark.parametrize(
    ("value_bytes", "other_ranges"),
    [(layers.SHORT_BYTES_MAX, 0), (1, layers.SHORT_RANGES_MAX)],
)
def test_the_cache_is_bounded(value_bytes, other_ranges):
    """A range is scanned again if it is large, or after many other ranges."""
    store = memory_store()
    put(store, b"az", bytes(value_bytes))
    flush(store)
    scans = count_scans(store)
    for lo in (b"a", *(b"a%d" % number for number in range(other_ranges)), b"a"):
        assert keys(store, lo) == [b"az"]
    assert scans.call_count == other_ranges + 2
