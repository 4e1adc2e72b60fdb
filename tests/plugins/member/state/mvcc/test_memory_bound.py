"""Unflushed data and history reads are bounded in bytes, whatever the size of the values."""

import multiprocessing
import site
import tracemalloc
from concurrent.futures import ProcessPoolExecutor

import pytest

from revstore_member.state.mvcc.history import changes_reader
from revstore_member.state.mvcc.options import StoreOptions
from tests.support.store import memory_store, put

FLUSH_BYTES = 128 << 10


@pytest.fixture(scope="module")
def fresh_process(pytestconfig):
    """A process to measure in: tracemalloc also counts the threads of pytest and its fixtures."""
    spawn, root = multiprocessing.get_context("spawn"), str(pytestconfig.rootpath)
    with ProcessPoolExecutor(1, spawn, site.addsitedir, (root,)) as pool:
        yield pool


def peak_behind_a_stuck_flush(keys, value_bytes):
    store = memory_store(flush_bytes=FLUSH_BYTES, flush_events=FLUSH_BYTES // 640)
    put(store, b"allocates the key filter, whose size is fixed")
    store.flushes.flush()
    job, count = None, 0
    tracemalloc.start()
    try:
        while not store.flushes.overloaded():
            put(store, b"%032d" % (count % keys), bytes(value_bytes))
            count += 1
            if job is None and store.flushes.is_due(0.0):
                job = store.flushes.begin()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert job is not None, "a flush must be due before writes wait"
    return peak


@pytest.mark.parametrize("value_bytes", [0, 100, 1000, 30_000])
@pytest.mark.parametrize("keys", [1, 10**6])
def test_writes_wait_behind_a_stuck_flush(keys, value_bytes, fresh_process):
    """While a flush is stuck, the store accepts only a few flush sizes of memory."""
    peak = fresh_process.submit(peak_behind_a_stuck_flush, keys, value_bytes).result()
    assert FLUSH_BYTES / 2 < peak < 6 * FLUSH_BYTES


def test_a_high_batch_limit_raises_the_byte_limits():
    """The limits grow with the batch limit, from the backend's size up to a cap."""
    limits = [StoreOptions(flush_events=10**n).byte_limits(8 << 20) for n in range(10)]
    assert limits == sorted(limits)
    assert limits[0] == StoreOptions().byte_limits(8 << 20) == (8 << 20, 24 << 20)
    assert limits[-1] == (24 << 20, 72 << 20)


@pytest.mark.parametrize("value_bytes", [0, 30, 300, 3000])
def test_history_is_read_in_pages_of_bounded_size(value_bytes):
    """Backups and hashes get every change once, in pages near the size limit."""
    store = memory_store()
    revisions = [put(store, b"%d" % (n % 70), bytes(value_bytes)) for n in range(300)]
    store.flushes.flush()
    with store.backend.snapshot() as snapshot:
        pages = [
            b.pairs() for b in changes_reader.log_batches(snapshot, bytes_max=4000)
        ]
    assert [int.from_bytes(key[:8]) for page in pages for key, _ in page] == revisions
    largest = max(sum(len(row) for _, row in page) for page in pages)
    assert largest <= 4000 + value_bytes + 30
