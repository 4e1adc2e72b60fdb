"""A range at an old revision reads little more than the keys that might have been live."""

from random import Random

import pytest

from revstore.common.steps import finish
from revstore_member.state.mvcc.history.history import PAGE_BYTES
from revstore_member.state.mvcc.reads import past_pages
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.mvcc.writes import write
from tests.support.store import all_keys, delete, put, put_keys

JOBS = 1500


def job(number):
    return b"q%05d" % number


@pytest.mark.slow
@pytest.mark.parametrize("updates", [0, 3])
def test_each_later_job_of_a_queue_costs_one_lookup(meter, updates):
    """The jobs that still wait at the queue's end are read once, not for every page."""
    store, waiting = meter.open_store(), 300
    for number in range(JOBS):
        for _ in range(1 + updates):
            put(store, job(number))
        if number == 4:
            revision = store.revision
        if number >= waiting:
            delete(store, job(number - waiting))
    store.flushes.flush()
    store.range(all_keys(revision))  # The first read of a keyspace audits it.
    meter.take()
    rows = store.range(all_keys(revision)).kvs
    assert list(map(decode_key, rows)) == list(map(job, range(5)))
    read = meter.take()
    assert read["replaced"] == JOBS - waiting
    assert read["versions"] < 1.2 * JOBS
    assert read["current"] < 1.2 * waiting


def test_deleted_keys_after_a_range_of_live_ones_are_not_read_for_every_page(meter):
    """The opposite of a queue."""
    store = meter.open_store()
    revision = put_keys(store, *map(job, range(2 * JOBS)))
    delete(store, job(2 * JOBS - 300), b"r")
    store.flushes.flush()
    store.range(all_keys(revision))
    meter.take()
    assert len(store.range(all_keys(revision)).kvs) == 2 * JOBS
    assert meter.take()["versions"] < 3 * 300


def test_pages_of_large_deleted_values_are_bounded_in_bytes(meter):
    """No step holds all of them, and none is read twice."""
    store, value = meter.open_store(), bytes(PAGE_BYTES // 16)
    for number in range(100):
        revision = put(store, job(number), value)
    delete(store, b"q", b"r")
    store.flushes.flush()
    store.get(job(0), revision)
    meter.take()
    sizes = []
    query = RangeQuery(b"q", b"r", revision=revision)
    finish(store.begin_range(query, lambda rows: sizes.append(sum(map(len, rows)))))
    assert max(sizes) < 3 * PAGE_BYTES
    assert 100 * len(value) < sum(sizes) < meter.bytes < 110 * len(value)


@pytest.mark.slow
@pytest.mark.parametrize("recreates", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_every_revision_reads_as_it_did(store, monkeypatch, seed, recreates):
    """Keys have many lives, and may be deleted and put again in one transaction."""
    monkeypatch.setattr(write, "INDEX_MASK", 3)
    monkeypatch.setattr(past_pages, "PROBE_ROWS", 2)
    monkeypatch.setattr(past_pages, "PAGE_BYTES", 60)
    random, states = Random(seed), {}
    keys = [bytes([letter]) + tail for letter in b"abcd" for tail in (b"", b"\0\xff")]
    for number in range(150):
        txn, key, choice = store.begin(), random.choice(keys), random.random()
        if choice < (0.4 if recreates else 0.2):
            txn.delete_key(key)
        if choice >= 0.2:
            txn.put(key, b"%d" % number)
        states[txn.commit()] = store.range(all_keys(0)).kvs
    store.flushes.flush()
    for revision, expected in states.items():
        for rows in (1, 3, 100):
            chunks = store.range_chunks(all_keys(revision), rows)
            assert [row for chunk in chunks for row in chunk.kvs] == expected, revision
