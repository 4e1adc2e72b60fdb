"""Reads whose cost must not grow with the size of a revision or a lease."""

from __future__ import annotations

from random import Random
from unittest.mock import Mock, patch

import pytest

from revstore_member.state.auth.lease_keys import find_lease_key_outside
from revstore_member.state.auth.permissions import RangeSet
from revstore_member.state.mvcc.history.log_pages import LogReader, page_events
from revstore_member.state.mvcc.rows import changes
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes import layers
from tests.support.lease_keys import lease_keys
from tests.support.store import compact, delete, put

KEYS = [b"%03d" % number for number in range(200)]


@pytest.fixture(autouse=True)
def small_revisions(monkeypatch):
    monkeypatch.setattr(changes, "REVISION_ROWS_MAX", 5)


def put_together(store: Store, keys: list[bytes], lease: int = 0) -> None:
    txn = store.begin()
    for key in keys:
        txn.put(key, b"", lease)
    txn.commit()


@pytest.mark.parametrize("rows", [1, 2, 3, 7, 10])
def test_large_revisions_are_paged_in_order(store: Store, rows: int) -> None:
    """Each page decodes a bounded number of rows, whatever the order of the keys."""
    random = Random(rows)
    for size in (200, 1, 150, rows, 2 * rows, 200):
        txn = store.begin()
        for key in random.sample(KEYS, size):
            if random.random() < 0.6:
                txn.put(key, b"")
            else:
                txn.delete_key(key)
        txn.commit()
    expected = [(e.revision, e.sub, e.key, e.deleted) for e in store.drain_events()]
    store.flushes.flush()
    reader, actual, position = LogReader(), [], (0, 0)
    while position[0] <= 99:
        with patch.object(changes, "read_batch", wraps=changes.read_batch) as spy:
            page, position = reader.read(store.layers.snapshot, position, 99, rows)
        assert sum(call.args[-1] for call in spy.mock_calls) <= 4 * rows + 5
        assert len(page.rows) <= rows
        actual += [(e.revision, e.sub, e.key, e.deleted) for e in page_events(page)]
    assert actual == expected


def test_paging_skips_puts_that_were_compacted_meanwhile(store: Store) -> None:
    """A revision's index may be older than the read view."""
    put_together(store, KEYS)
    put_together(store, KEYS[110:])
    store.flushes.flush()
    reader = LogReader()
    _, position = reader.read(store.layers.snapshot, (2, 0), 2, 101)
    assert position == (2, 101)
    compact(store)
    page, _ = reader.read(store.layers.snapshot, position, 2, 101)
    assert [event.key for event in page_events(page)] == KEYS[101:110]


@pytest.mark.parametrize("seed", range(10))
def test_lease_check_matches_a_full_listing(store: Store, seed: int) -> None:
    """Seeking gives the same answer as checking every key, across all layers."""
    random, keys, job = Random(seed), KEYS[:10], None
    for _ in range(200):
        put(store, random.choice(keys), lease=random.randrange(3))
        delete(store, random.choice(keys))
        if random.random() < 0.2:
            if job is not None:
                job.run()
                store.flushes.end(job)
            job = store.flushes.begin()
        a, b, c, d = sorted(random.sample(keys, 4))
        allowed = RangeSet([(a, b), (c, random.choice([d, None]))])
        expected = not all(map(allowed.covers_key, lease_keys(store, 1)))
        assert bool(find_lease_key_outside(store, 1, allowed.next_gap)) == expected


def test_lease_check_skips_permitted_keys(store: Store) -> None:
    """A permitted range costs one seek, however many keys it has."""
    put_together(store, KEYS[::2], lease=1)
    store.flushes.flush()
    put_together(store, KEYS[1::2], lease=1)
    next_gap = Mock(wraps=RangeSet([(b"0", b"9")]).next_gap)
    assert not find_lease_key_outside(store, 1, next_gap)
    assert next_gap.call_count == 2


def test_lease_check_ignores_uncommitted_deletions(store: Store) -> None:
    """A key protects its lease until the transaction that deletes it is complete."""
    put(store, b"secret", lease=1)
    store.begin().delete_key(b"secret")
    store.half_applied = True
    assert find_lease_key_outside(store, 1, RangeSet([(b"a", b"b")]).next_gap)


def test_counts_skip_unflushed_updates(store: Store, monkeypatch) -> None:
    """Only creations and deletions use up a step of a count."""
    monkeypatch.setattr(layers, "COUNT_KEYS", 4)
    put_together(store, KEYS[1:])
    store.flushes.flush()
    put_together(store, KEYS)
    delete(store, KEYS[9])
    for revision, count in ((None, 199), (store.revision - 1, 200)):
        assert store.layers.count_some(b"0", b"9", revision) == (count, None)
