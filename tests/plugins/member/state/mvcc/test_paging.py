"""A list in pages reads each row a few times at most, beyond every cache."""

from random import Random

import pytest

from revstore_member.state.mvcc.reads import counts, page_ends, past_counts
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.mvcc.writes import layers
from tests.support.store import delete, put, put_keys

KEYS = [b"k%04d" % number for number in range(0, 2400, 2)]
PAGE = 40
NEXT_STARTS = {
    "after the last key": lambda last: last + b"\0",
    "at the last key": lambda last: last,
    "at the next key": lambda last: b"k%04d" % (int(last[1:]) + 2),
}


@pytest.fixture(autouse=True)
def small_caches(monkeypatch):
    monkeypatch.setattr(past_counts, "KEYS_MAX", 10)
    monkeypatch.setattr(past_counts, "STEP_CHANGES", 16)
    monkeypatch.setattr(layers, "COUNT_KEYS", 200)
    monkeypatch.setattr(counts, "BLOCK_KEYS", 16)


def pages(store, revision, next_start=NEXT_STARTS["after the last key"], keys=KEYS):
    """Check one page of a list of ``keys`` per step."""
    start, more = b"k", True
    while more:
        result = store.range(RangeQuery(start, b"l", PAGE, revision))
        expected = [key for key in keys if key >= start]
        assert list(map(decode_key, result.kvs)) == expected[:PAGE]
        assert (result.count, result.more) == (len(expected), len(expected) > PAGE)
        start, more = next_start(decode_key(result.kvs[-1])), result.more
        yield


@pytest.mark.parametrize("start", NEXT_STARTS)
def test_list_at_an_old_revision_counts_once(meter, start):
    """More keys were created since than the counts of the past can keep track of."""
    store = meter.open_store()
    revision = put_keys(store, *KEYS)
    put_keys(store, *(b"other%d" % number for number in range(100)))
    store.flushes.flush()
    meter.take()
    list(pages(store, revision, NEXT_STARTS[start]))
    assert meter.take().total() < 3 * len(KEYS)


@pytest.mark.slow
def test_concurrent_lists_count_once_each(meter, monkeypatch):
    """Each has its own revision, and a flush follows every page."""
    monkeypatch.setattr(counts, "CACHE_BYTES_MAX", 0)
    store = meter.open_store()
    put_keys(store, *KEYS)
    lists = [
        pages(store, put(store, b"x")) for _ in range(past_counts.REVISIONS_MAX + 2)
    ]
    rows = 0
    for _ in range(len(KEYS) // PAGE):
        put(store, b"x")
        store.flushes.flush()
        meter.take()
        for listing in lists:
            next(listing)
        rows += meter.take()["current"]
    assert rows < 3 * len(KEYS) * len(lists)


def test_list_of_the_newest_revision_keeps_its_counts_across_flushes(meter):
    """Keys are created and deleted in the range, and flushed, between the pages."""
    random, store, keys = Random(1), meter.open_store(), list(KEYS)
    put_keys(store, *keys)
    store.flushes.flush()
    meter.take()
    rows = 0
    for step, _ in enumerate(pages(store, 0, keys=keys)):
        rows += meter.take().total()
        keys.append(b"k%04d" % (79 * step) + b"+")
        put(store, keys[-1])
        delete(store, keys.pop(random.randrange(len(keys))))
        keys.sort()
        store.flushes.flush()
        meter.take()
    assert rows < 4 * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_remembered_counts_are_exact(store, monkeypatch, seed):
    """Pages of any ranges and revisions follow each other, and entries are dropped."""
    monkeypatch.setattr(layers, "COUNT_KEYS", 2)
    monkeypatch.setattr(page_ends, "BYTES_MAX", 10_000)
    monkeypatch.setattr(counts, "BLOCK_KEYS", 2)
    random, live, states = Random(seed), set(), {}
    keys = [bytes([letter]) + tail for letter in b"abcdefgh" for tail in (b"", b"\0")]
    for _ in range(40):
        changed = random.sample(keys, 3)
        delete(store, changed[0])
        put_keys(store, *changed[1:])
        states[store.revision] = live = live - {changed[0]} | {*changed[1:]}
        if random.random() < 0.4:
            store.flushes.flush()
        for _ in range(60):
            revision = random.choice(list(states)[-3:])
            lo, hi = random.choice(keys), random.choice([b"g", b"z", b"\0"])
            result = store.range(RangeQuery(lo, hi, random.randint(1, 3), revision))
            inside = [
                k for k in states[revision] if lo <= k and (k < hi or hi == b"\0")
            ]
            assert result.count == len(inside), (lo, hi, revision)
    assert 20 < len(store.layers.page_ends._sorted) < 40
