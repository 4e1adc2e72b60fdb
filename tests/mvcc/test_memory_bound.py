"""Unflushed data is bounded in bytes, whatever the size of the values."""

import tracemalloc

import pytest
from tests.support.store import memory_store, put

from revstore.state.mvcc.options import StoreOptions

FLUSH_BYTES = 128 << 10


@pytest.mark.parametrize("value_bytes", [0, 100, 1000, 30_000])
@pytest.mark.parametrize("keys", [1, 10**6])
def test_writes_wait_behind_a_stuck_flush(keys, value_bytes):
    """While a flush is stuck, the store accepts only a few flush sizes of memory."""
    store = memory_store(flush_bytes=FLUSH_BYTES, flush_events=FLUSH_BYTES // 640)
    job, count = None, 0
    tracemalloc.start()
    try:
        while not store.overloaded():
            put(store, b"%032d" % (count % keys), bytes(value_bytes))
            count += 1
            if job is None and store.needs_flush(0.0):
                job = store.begin_flush()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert job is not None, "a flush must be due before writes wait"
    assert FLUSH_BYTES / 2 < peak < 6 * FLUSH_BYTES


def test_a_high_batch_limit_raises_the_byte_limits():
    """The limits grow with the batch limit, from the backend's size up to a cap."""
    limits = [StoreOptions(flush_events=10**n).byte_limits(8 << 20) for n in range(10)]
    assert limits == sorted(limits)
    assert limits[0] == StoreOptions().byte_limits(8 << 20) == (8 << 20, 24 << 20)
    assert limits[-1] == (24 << 20, 72 << 20)
