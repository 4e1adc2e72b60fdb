"""Store guarantees: revisions, transactions, flushing and recovery."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import combinations
from random import Random
from unittest.mock import Mock, patch

import pytest

from revstore import errors
from revstore.common.steps import finish
from revstore.errors import CorruptionError, FormatError, StorageError
from revstore.interfaces.backend import Backend
from revstore_conformance.backend.harness import write_pairs
from revstore_member.state.mvcc.history.history import PAGE_BYTES
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads import counts, past_counts, past_pages
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.reads.ranges import Totals
from revstore_member.state.mvcc.rows.records import decode_kv
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import (
    CURRENT,
    LEASE,
    LEASE_KEY,
    META,
    SUPERSEDED,
)
from revstore_member.state.mvcc.writes.flush import FlushJob
from revstore_member.state.mvcc.writes.overlay import Overlay
from tests.support.lease_keys import lease_keys
from tests.support.store import (
    ALL,
    add_lease,
    all_keys,
    compact,
    delete,
    get_kv,
    memory_backend,
    memory_store,
    put,
    put_keys,
)
from tests.support.stores.backends import open_backend


@contextmanager
def flushing(store: Store, sync: bool = False) -> Iterator[FlushJob]:
    """Keep a flush in progress for the duration of the block."""
    job = store.flushes.begin(sync=sync)
    assert job is not None
    yield job
    job.run()
    store.flushes.end(job)


def test_fresh_store_is_at_revision_one(store: Store) -> None:
    """A new store is uncompacted, and its first change gets revision 2."""
    assert (store.revision, store.compact_revision) == (1, -1)
    assert put(store, b"a") == 2


def test_key_lifecycle(store: Store) -> None:
    """The create revision and version reset after a deletion."""
    for value in (b"1", b"2"):
        put(store, b"a", value)
    delete(store, b"a")
    put(store, b"a", b"3")
    new, old = get_kv(store, b"a"), get_kv(store, b"a", 3)
    assert (new.create_revision, new.mod_revision, new.version) == (5, 5, 1)
    assert (old.create_revision, old.mod_revision, old.version) == (2, 3, 2)
    assert store.get(b"a", 4) is None


def test_range_step_is_bounded_in_bytes(store: Store) -> None:
    """Large unflushed values are read in several steps, like flushed ones."""
    keys = [b"%02d" % number for number in range(40)]
    for key in keys:
        put(store, key, bytes(PAGE_BYTES // 4))
    steps: list[list[bytes]] = []
    reader = store.begin_range(ALL, lambda rows: steps.append(list(rows)))
    assert not isinstance(reader, Totals)
    assert finish(reader).keys == 40
    assert [decode_kv(row).key for rows in steps for row in rows] == keys
    assert max(sum(map(len, rows)) for rows in steps) <= 2 * PAGE_BYTES


@pytest.mark.slow
def test_counting_large_values_is_bounded_by_bytes(tmp_path) -> None:
    """RocksDB reads values to count keys, so a step ends after a few megabytes."""
    with closing(open_backend("rocksdb", tmp_path)) as engine:
        store = Store(engine)
        for number in range(300):
            put(store, b"%03d" % number, bytes(100_000))
        store.flushes.flush()
        steps, position = [], b"0"
        while position is not None:
            count, position = store.layers.count_some(position, b"9", None)
            steps.append(count)
        store.close()
    assert sum(steps) == 300
    assert max(steps) * 100_000 < 5 << 20


@pytest.mark.slow
def test_cached_counts(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    """Cached counts avoid rescans, and stay correct across queries and flushes."""
    monkeypatch.setattr(counts, "BLOCK_KEYS", 3)
    random, store = Random(1), Store(backend)
    keys = [b"%02d" % number for number in range(40)]
    spans = list(combinations([*keys, b"\0"], 2))
    live: set[bytes] = set()
    for _ in range(4):
        live.update(random.sample(keys, 12))
        put_keys(store, *live)
        store.flushes.flush()
        snapshot = store.layers.snapshot = Mock(wraps=store.layers.snapshot)
        random.shuffle(spans)
        for lo, hi in spans:
            expected = sum(lo <= key and (key < hi or hi == b"\0") for key in live)
            assert store.range(RangeQuery(lo, hi, count_only=True)).count == expected
        snapshot.reset_mock()
        store.range(RangeQuery(keys[1], keys[-1], count_only=True))
        assert snapshot.count_some.call_count <= 2, "only the two ends are rescanned"


@pytest.mark.parametrize("changes_max", [5, 1000])
def test_counts_at_old_revisions(
    store: Store, monkeypatch: pytest.MonkeyPatch, changes_max: int
) -> None:
    """An old count is exact, and reads no rows unless too much has changed since."""
    monkeypatch.setattr(past_counts, "STEP_CHANGES", changes_max)
    random, live, states = Random(2), set(), {}
    keys = [b"%d" % number for number in range(8)]
    for step in range(30):
        lo, hi = sorted(random.sample(keys, 2))
        if random.random() < 0.3:
            delete(store, lo, hi)
            live = {key for key in live if not lo <= key < hi}
        else:
            put_keys(store, lo, hi)
            live = live | {lo, hi}
        states[store.revision] = live
        if step == 25:
            compact(store, 5)
            store.flushes.flush()
    with patch.object(past_pages, "live_page", wraps=past_pages.live_page) as read_rows:
        for revision in range(5, store.revision + 1):
            for lo, hi in combinations(keys, 2):
                query = RangeQuery(lo, hi, revision=revision, count_only=True)
                expected = sum(lo <= key < hi for key in states[revision])
                assert store.range(query).count == expected
    assert read_rows.called == (changes_max == 5)


@pytest.mark.parametrize("keys_max", [3, 1000])
def test_old_counts_across_flushes(store, monkeypatch, keys_max):
    """The changes since a revision are read in steps, and only once."""
    monkeypatch.setattr(past_counts, "STEP_CHANGES", 4)
    monkeypatch.setattr(past_counts, "KEYS_MAX", keys_max)
    put_keys(store, *(b"%02d" % number for number in range(0, 60, 2)))
    query = RangeQuery(b"1", b"5", revision=store.revision, count_only=True)
    for number in range(0, 60, 6):
        put_keys(store, *(b"%02d" % (number + n) for n in range(6)))
        delete(store, b"%02d" % number, b"%02d" % (number + 3))
        store.flushes.flush()
        assert [store.range(query).count for _ in range(3)] == [20] * 3
        with patch.object(
            past_pages, "live_page", wraps=past_pages.live_page
        ) as read_rows:
            assert store.range(query).count == 20
        assert read_rows.called == (keys_max == 3)


def test_overlay_sorts_its_keys() -> None:
    """Keys end up sorted, whether added singly, in runs or in random order."""
    random = Random(1)
    overlay = Overlay()
    remaining = [b"%05d" % number for number in range(5000)]
    expected: list[bytes] = []
    while remaining:
        count = random.choice((1, 1, 2, 300))
        if random.random() < 0.5:
            random.shuffle(remaining)
        overlay.records |= dict.fromkeys(remaining[:count])
        expected += remaining[:count]
        del remaining[:count]
        assert overlay.keys_in(b"", None) == sorted(expected)


def test_flush_writes_each_key_once_in_order(store: Store) -> None:
    """A flush sorts and deduplicates keys, which speeds up backend writes."""
    random = Random(1)
    for _ in range(3000):
        put(store, b"%d" % random.randrange(2000))
    with patch.object(store.backend.engine, "write") as write:
        store.flushes.flush()
    keys = [key for key, _ in write.call_args_list[0].args[0].keyspaces[CURRENT].puts]
    assert len(keys) > 1000
    assert keys == sorted(set(keys))


def test_multibyte_versions(store: Store) -> None:
    """The version stays correct when its varint grows."""
    for _ in range(300):
        put(store, b"a")
    assert get_kv(store, b"a").version == 300


def test_empty_transaction(store: Store) -> None:
    """A transaction without changes leaves the revision alone."""
    txn = store.begin()
    assert finish(txn.delete(b"a", b"z", None)) == 0
    assert txn.delete_key(b"a") is None
    assert txn.commit() == 1


def test_transaction_shares_one_revision(store: Store) -> None:
    """Sub-revisions start at 0, and events carry the previous pair."""
    put(store, b"b", b"old")
    store.drain_events()
    txn = store.begin()
    txn.put(b"a", b"1")
    txn.delete_key(b"b")
    assert store.revision == 2
    assert txn.commit() == 3
    first, second = store.drain_events()
    assert (first.revision, first.sub, first.prev) == (3, 0, None)
    assert (second.revision, second.sub, second.deleted) == (3, 1, True)
    assert second.prev is not None
    assert decode_kv(second.prev).value == b"old"
    assert store.drain_events() == []


def test_events_are_kept_until_drained(store: Store) -> None:
    """Undrained events survive a flush and are returned once, in order."""
    put(store, b"a")
    store.drain_events()
    put(store, b"b")
    with flushing(store):
        put(store, b"c")
    store.flushes.flush()
    put(store, b"d")
    assert [event.key for event in store.drain_events()] == [b"b", b"c", b"d"]
    assert store.drain_events() == []


@pytest.mark.parametrize("flushed", [False, True])
def test_abort_has_no_effect(store: Store, flushed: bool) -> None:
    """An aborted transaction leaves rows, leases, counts and events unchanged."""
    add_lease(store, 7)
    add_lease(store, 8)
    put(store, b"a", b"1", 7)
    put(store, b"b", b"2", 7)
    if flushed:
        store.flushes.flush()
    store.drain_events()
    before = store.range(ALL)
    txn = store.begin()
    txn.put(b"a", b"other", 8)
    txn.put(b"new", b"3", 8)
    txn.delete_key(b"b")
    txn.abort()
    assert store.range(ALL) == before
    assert store.range(RangeQuery(b"\x00", b"\x00", count_only=True)).count == 2
    assert lease_keys(store, 7) == [b"a", b"b"]
    assert lease_keys(store, 8) == []
    assert store.drain_events() == []
    assert put(store, b"c") == 4
    store.flushes.flush()
    assert store.range(ALL).count == 3


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("puts_last", [True, False])
def test_last_change_wins(store: Store, exists: bool, puts_last: bool) -> None:
    """etcd lets a transaction put and delete one key; history keeps every change."""
    put(store, b"a" if exists else b"b")
    txn = store.begin()
    for _ in range(2):
        txn.put(b"a", b"new")
        finish(txn.delete(b"", b"\x00", None))
    if puts_last:
        txn.put(b"a", b"last")
    assert txn.commit() == 3
    changes = 4 + puts_last + (not exists)
    for _ in range(2):
        row = store.get(b"a")
        assert (row is not None and decode_kv(row).version) == puts_last
        events, _ = store.events(3, 1, 1)
        assert [event.sub for event in events] == list(range(changes))
        store.flushes.flush()
    compact(store)
    assert store.system.scan(SUPERSEDED, b"", None) == []


def test_empty_key_is_valid(store: Store) -> None:
    """Unlike the API, the store accepts the empty key."""
    put(store, b"", b"1")
    put(store, b"", b"2")
    store.flushes.flush()
    assert store.get(b"") is not None
    assert store.range(RangeQuery(b"", b"\x00")).count == 1
    txn = store.begin()
    assert finish(txn.delete(b"", b"", None)) == 1
    txn.commit()
    assert store.get(b"") is None


def test_large_deletes_do_not_retain_old_rows(store: Store) -> None:
    """Range delete events carry up to 1 MB of old rows; the rest are looked up."""
    for number in range(40):
        put(store, b"%02d" % number, b"v" * 100_000)
    store.drain_events()
    txn = store.begin()
    assert finish(txn.delete(b"00", b"05", None)) == 5
    txn.commit()
    assert [len(event.prev) > 100_000 for event in store.drain_events()] == [True] * 5
    txn = store.begin()
    assert finish(txn.delete(b"\x00", b"\x00", None)) == 35
    revision = txn.commit()
    events = store.drain_events()
    assert len(events) == 35
    assert sum(len(event.prev or b"") for event in events) <= 1 << 20
    assert store.get(b"39", revision - 1) is not None


def test_data_and_applied_index_are_atomic(backend: Backend) -> None:
    """After any crash, the applied index is consistent with the data.

    etcd 3.5.0 to 3.5.2 committed them separately (issue 13766), so a crash could repeat
    or skip entries and make members diverge.
    """
    store = Store(backend)
    with patch.object(backend, "write", wraps=backend.write) as write:
        for index in range(1, 20):
            put(store, b"counter", b"%d" % index)
            store.set_applied(index, 3)
            if index % 3 == 0:
                store.flushes.flush(sync=False)
            with closing(Store(backend)) as recovered:
                row = recovered.get(b"counter")
                value = 0 if row is None else int(decode_kv(row).value)
                assert recovered.applied_index == value == recovered.revision - 1
                assert recovered.applied_term == (3 if value else 0)
    assert write.call_count == 6  # One for each flush.
    assert all(call.args[0].keyspaces[META].puts for call in write.call_args_list)


def test_reads_and_writes_continue_during_flush(store: Store) -> None:
    """Changes being flushed stay readable and are merged with new writes."""
    put(store, b"a", b"1")
    put(store, b"b", b"1")
    with flushing(store):
        assert store.flushes.begin() is None
        put(store, b"a", b"2")
        delete(store, b"b")
        put(store, b"c", b"3")
        expected = {r: store.range(all_keys(r)).kvs for r in (0, 2, 3, 4)}
    assert store.range(ALL).kvs == expected[0]
    store.flushes.flush()
    assert {r: store.range(all_keys(r)).kvs for r in expected} == expected
    assert [decode_kv(row).key for row in expected[0]] == [b"a", b"c"]


def test_flush_triggers() -> None:
    """Event count, size or age triggers a flush, but only if there are changes."""
    store = memory_store(
        flush_events=3, flush_bytes=10_000, flush_interval_s=1.0, overlay_events_max=5
    )
    assert not store.flushes.is_due(0.0)
    put(store, b"a")
    assert not store.flushes.is_due(5.0)
    assert not store.flushes.is_due(5.9)
    assert store.flushes.is_due(6.0)
    store.flushes.flush()
    put(store, b"a", b"v" * 20_000)
    assert store.flushes.is_due(6.0)
    store.flushes.flush()
    for _ in range(3):
        put(store, b"a")
    assert store.flushes.is_due(6.0)
    assert not store.flushes.overloaded()
    with flushing(store):
        for _ in range(5):
            assert not store.flushes.overloaded()
            put(store, b"a")
        assert store.flushes.overloaded(), "the next batch is full"
    store.flushes.flush()
    assert not store.flushes.overloaded()
    store.set_applied(9, 1)
    store.flushes.flush()
    assert not store.flushes.is_due(100.0)


def test_backend_sizes_each_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """The backend is asked at startup and after each flush."""
    backend, sizes = memory_backend(), [3, 7, 2, 1]
    answers = iter(sizes)
    monkeypatch.setattr(backend, "batch_rows", lambda keyspace: next(answers))
    store = Store(backend, StoreOptions(overlay_events_max=1))
    for size in sizes[:-1]:
        for _ in range(size):
            assert not store.flushes.is_due(0.0)
            assert not store.flushes.overloaded()
            put(store, b"a")
        assert store.flushes.is_due(0.0)
        assert store.flushes.overloaded()
        store.flushes.flush()


def test_bookkeeping_only_counts_toward_overload() -> None:
    """The flush threshold counts row bytes; overload counts all memory."""
    store = memory_store(flush_bytes=1000, overlay_bytes_max=1000)
    for _ in range(5):
        put(store, b"a")
    assert not store.flushes.is_due(0.0)
    assert store.flushes.overloaded()


def test_durable_index(backend: Backend) -> None:
    """The durable index advances only on synced flushes to a persistent backend."""
    persistent = backend.capabilities.persistent
    store = Store(backend)
    put(store, b"a")
    store.set_applied(4, 1)
    store.flushes.flush(sync=False)
    assert store.flushes.durable_index == 0
    store.flushes.flush(sync=True)
    assert store.flushes.durable_index == (4 if persistent else 0)
    put(store, b"a")
    store.set_applied(6, 1)
    with flushing(store, sync=True):
        assert store.flushes.durable_index < 6
    assert store.flushes.durable_index == (6 if persistent else 0)


def test_failed_flush_poisons_the_store(store: Store) -> None:
    """After a failed write, reads still work but writing requires a reopen."""
    put(store, b"a")
    disk_full = patch.object(
        store.backend.engine, "write", side_effect=StorageError("full")
    )
    with disk_full, pytest.raises(StorageError, match="full"):
        store.flushes.flush()
    put(store, b"b")
    with pytest.raises(errors.PoisonedError, match="reopen"):
        store.flushes.begin()
    assert store.range(ALL).count == 2


def test_one_flush_at_a_time(store: Store) -> None:
    """Flushes cannot overlap, and each can be completed only once."""
    put(store, b"a")
    with flushing(store) as job, pytest.raises(errors.UsageError):
        store.flushes.flush()
    with pytest.raises(errors.UsageError):
        store.flushes.end(job)


def test_invalid_state_row_is_rejected() -> None:
    """A newer format raises FormatError; anything else raises CorruptionError."""
    for row, error in (
        (b'{"format": 99, "shape": []}', FormatError),
        (b"\x00garbage", CorruptionError),
        (b'{"format": 1, "revision": "x"}', CorruptionError),
    ):
        write_pairs(backend := memory_backend(), META, [(b"state", row)])
        with pytest.raises(error):
            Store(backend)


def test_system_rows_use_overlay(store: Store) -> None:
    """System rows are visible immediately, survive flushes, and merge with deletes."""
    store.system.put(LEASE, b"b", b"1")
    store.flushes.flush()
    store.system.put(LEASE, b"a", b"2")
    with flushing(store):
        store.system.delete(LEASE, b"b")
        store.system.put(LEASE, b"c", b"3")
        assert store.system.get(LEASE, b"b") is None
        assert store.system.get(LEASE, b"a") == b"2"
        assert store.system.scan(LEASE, b"a") == [(b"a", b"2"), (b"c", b"3")]
        assert store.system.scan(LEASE, b"b", b"c") == []
    store.flushes.flush()
    assert store.system.scan(LEASE) == [(b"a", b"2"), (b"c", b"3")]


def test_lease_attachment(store: Store) -> None:
    """Puts and deletes update a lease's key list, even for negative lease IDs."""
    for lease in (-3, 7):
        add_lease(store, lease)
    put(store, b"a", lease=-3)
    put(store, b"b", lease=-3)
    put(store, b"long" + b"v" * 200, b"v" * 300, lease=-3)
    store.flushes.flush()
    put(store, b"a", lease=7)
    put(store, b"b")
    assert lease_keys(store, -3) == [b"long" + b"v" * 200]
    assert lease_keys(store, 7) == [b"a"]
    delete(store, b"\x00", b"\x00")
    assert lease_keys(store, -3) == lease_keys(store, 7) == []
    store.flushes.flush()
    assert store.system.scan(LEASE_KEY) == []
    assert store.system.lease_exists(-3)
    assert not store.system.lease_exists(8)


def test_history_is_read_in_whole_revisions(store: Store) -> None:
    """Events are split only between revisions, both in memory and in the backend."""
    for _ in range(4):
        put_keys(store, b"a", b"b", b"c", b"d", b"e")
        if store.revision == 3:
            store.flushes.flush()
    events, next_revision = store.events(1, 100, 1)
    assert ([event.revision for event in events], next_revision) == ([2] * 5, 3)
    events, next_revision = store.events(2, 2, 10**6)
    assert ([event.revision for event in events], next_revision) == (
        [2] * 5 + [3] * 5,
        4,
    )
    events, next_revision = store.events(3, 100, 10**6)
    assert (len(events), next_revision) == (15, 6)
    assert store.events(6, 100, 10**6) == ([], 6)


def test_close_is_idempotent(store: Store) -> None:
    """A closed store can be closed again."""
    store.close()
    store.close()


def test_long_count_fragments_are_cached(store: Store) -> None:
    """A count that starts inside a block shortens the scans of later ones."""
    keys = [b"%04d" % number for number in range(600)]
    put_keys(store, *keys)
    store.flushes.flush()
    snapshot = store.layers.snapshot = Mock(wraps=store.layers.snapshot)
    for first in (0, 100, 90):
        snapshot.reset_mock()
        query = RangeQuery(keys[first], b"1", count_only=True)
        assert store.range(query).count == 600 - first
    assert snapshot.count_some.call_args.args[1:3] == (keys[90], keys[100])
