"""Reading the changes of a few keys skips the rest of the history."""

from contextlib import suppress
from random import Random

import pytest

from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore_member.state.mvcc.history import changes_reader
from revstore_member.state.mvcc.history.log_pages import LogReader
from revstore_member.state.mvcc.reads.key_ranges import KeyRanges
from tests.support.store import compact, delete, memory_store, put

KEYS = [b"a", b"a\0", b"b", b"c"]


def read_all(store, first, keys, limit_revisions=10_000, limit_bytes=1 << 20):
    events = []
    while first <= store.history_revision:
        steps = store.read_events(
            first, limit_revisions, limit_bytes, previous=True, keys=KeyRanges(keys)
        )
        found, first = finish(steps)
        events += found
    assert first == store.history_revision + 1
    return events


def single(*keys):
    return [(key, key + b"\0") for key in keys]


def change_at_random(store, random):
    txn = store.begin()
    # A revision may change one key several times.
    for _ in range(random.choice([1, 1, 3])):
        key = random.choice(KEYS)
        if random.random() < 0.7:
            with suppress(ApiError):  # It refuses two puts in a row.
                txn.put(key, b"v")
        else:
            finish(txn.delete(key, random.choice([b"", b"c"]), None))
    txn.commit()


@pytest.mark.parametrize("seed", range(4))
def test_skipping_loses_no_event(seed, monkeypatch):
    """The events equal those of a read of all keys, from any revision on."""
    monkeypatch.setattr(changes_reader._EventRead.add_page, "__defaults__", (1,))
    random = Random(seed)
    store = memory_store()
    for turn in range(60):
        change_at_random(store, random)
        for _ in range(random.choice([0, 0, 4])):
            put(store, b"other")
        # Long runs of versions are searched through an index.
        for _ in range(random.choice([0] * 19 + [40])):
            put(store, b"c")
        if turn < 55 and random.random() < 0.2:
            store.flushes.flush()
        if turn == 20 and seed % 2:
            compact(store, random.randint(2, store.revision))
    oldest = max(store.compact_revision, 1)
    for first in [oldest, *random.sample(range(oldest, store.revision), 8)]:
        keys = random.sample(KEYS, random.choice([1, 1, 2]))
        everything = read_all(store, first, [(b"", None)])
        limits = random.choice([3, 10_000]), random.choice([1, 1 << 20])
        found = read_all(store, first, single(*keys), *limits)
        assert found == [event for event in everything if event.key in keys]


def test_the_pages_read_do_not_depend_on_other_keys(monkeypatch):
    """Four times as many other changes need no further page."""
    pages = []
    read = LogReader.read
    monkeypatch.setattr(LogReader, "read", lambda *a: pages.append(a) or read(*a))

    def count_pages(others):
        store = memory_store()
        for change in (put, delete, put):
            change(store, b"a")
            for number in range(others):
                put(store, b"other%d" % number)
        store.flushes.flush()
        pages.clear()
        assert len(read_all(store, 1, single(b"a"), limit_revisions=500)) == 3
        return len(pages)

    assert count_pages(1200) == count_pages(300)
