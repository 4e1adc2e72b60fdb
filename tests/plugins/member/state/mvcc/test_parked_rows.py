"""A deletion needs neither room nor memory for its values."""

import tracemalloc
from contextlib import closing
from math import inf
from random import Random

import pytest
from msgspec.structs import replace

from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.backup.save import Backup
from revstore_member.state.apply import kv, txn
from revstore_member.state.mvcc.checked import CheckedBackend
from revstore_member.state.mvcc.checks.hashing import hash_rows
from revstore_member.state.mvcc.checks.scrub import Scrub, check_view
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.rows import parked
from revstore_member.state.mvcc.rows.meta_row import (
    STATE_KEY,
    decode_state,
    encode_state,
)
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT, META, PARKED, REPLACED, put_key
from revstore_member.state.snapshot.writer import describe, write_snapshot
from tests.support.store import ALL, compact, delete, memory_backend, put
from tests.support.stores.backends import open_backend

LEASE = 7
MEGABYTE = 1 << 20


def open_store(backend, room_bytes=0, **options):
    store = Store(backend, StoreOptions(compaction_hashes=False, **options))
    store.flushes.room.use(lambda: room_bytes)
    return store


def fill(store, count, value_bytes):
    """Put leased keys that do not compress, in random order; return them."""
    random = Random(1)
    keys = [b"k%05d" % number for number in range(count)]
    random.shuffle(keys)
    for key in keys:
        put(store, key, random.randbytes(value_bytes), LEASE)
        flush_if_due(store)
    store.flushes.flush()
    store.drain_events()
    return keys


def flush_if_due(store):
    if store.flushes.is_due(0):
        store.flushes.flush(sync=False)
    store.drain_events()


def delete_range(store, keys):
    request = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
    finish(kv.apply_delete_range(store, request))


def revoke(store, keys):
    write = store.begin()
    finish(write.delete_lease_keys(LEASE, store.read_lease_keys))
    write.commit()


def delete_in_one_txn(store, keys):
    ops = [{"request_delete_range": {"key": key}} for key in keys]
    result = txn.apply_txn(store, rpc_pb2.TxnRequest(success=ops))
    if not isinstance(result, ApplyResult):
        finish(result)


def delete_one_by_one(store, keys):
    for key in keys:
        kv.apply_delete_range(store, rpc_pb2.DeleteRangeRequest(key=key))
        flush_if_due(store)


DELETIONS = [delete_range, revoke, delete_in_one_txn, delete_one_by_one]


def spy_on_writes(backend, monkeypatch):
    """Return a list that gets the size of each batch's puts."""
    sizes = []
    write = backend.write

    def counting_write(batch, durability):
        puts = [pair for part in batch.keyspaces.values() for pair in part.puts]
        sizes.append(sum(len(key) + len(value) for key, value in puts))
        write(batch, durability)

    monkeypatch.setattr(backend, "write", counting_write)
    return sizes


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize(("count", "value_bytes"), [(2000, 4000), (40, 200_000)])
@pytest.mark.parametrize("deletion", DELETIONS)
@pytest.mark.parametrize("kind", ["lmdb", "rocksdb"])
def test_deleting_and_compacting_take_no_room_for_values(
    kind, deletion, count, value_bytes, tmp_path, monkeypatch
):
    """That holds beside a backup too, whose view keeps every old page."""
    with closing(open_backend(kind, tmp_path)) as backend:
        store = open_store(backend, range_tombstones=True, flush_bytes=2 * MEGABYTE)
        keys = fill(store, count, value_bytes)
        size_before = backend.stats().size_bytes
        written = spy_on_writes(backend, monkeypatch)
        with backend.snapshot():
            deletion(store, keys)
            store.flushes.flush()
        assert store.range(ALL).count == 0
        assert store.range(RangeQuery(b"k", b"l", revision=count + 1)).count == count
        size_deleted = backend.stats().size_bytes
        compact(store)
        growth = max(size_deleted, backend.stats().size_bytes) - size_before
        assert growth < 2 * MEGABYTE
        assert sum(written) < 100 * count + 1000 * len(written)
        assert not store.layers.checked_view().ledger.parked_rows
        store.close()


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize("room_bytes", [0, inf])
@pytest.mark.parametrize("deletion", DELETIONS)
@pytest.mark.parametrize("kind", ["lmdb", "rocksdb"])
def test_deleting_and_compacting_take_no_memory_for_values(
    kind, deletion, room_bytes, tmp_path
):
    """Of 48 MB, a few chunks are in memory at a time, with or without room to copy."""
    with closing(open_backend(kind, tmp_path)) as backend:
        store = open_store(backend, room_bytes, flush_bytes=2 * MEGABYTE)
        keys = fill(store, 120, 400_000)
        tracemalloc.start()
        try:
            deletion(store, keys)
            store.flushes.flush()
            compact(store)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert store.range(ALL).count == 0
        assert peak < 20 * MEGABYTE
        store.close()


def half_deleted(backend, room_bytes=0):
    """Return a store in which the keys from 10 to 29 of 40 are deleted."""
    store = open_store(backend, room_bytes)
    fill(store, 40, 100)
    delete(store, b"k00010", b"k00030")
    store.flushes.flush()
    return store


def exports(store):
    with store.backend.snapshot() as view:
        snapshot = b"".join(write_snapshot(view, describe(view, 1, 1)))
        backup = b"".join(Backup(view).steps())
    rows_hash = finish(hash_rows(store.backend.snapshot()))
    return snapshot, backup, rows_hash, store.hash_kv(), view.ledger.tallies


def test_parked_rows_look_moved_to_other_members(backend):
    """Snapshots, backups, hashes and tallies do not tell which member lacked room."""
    moved = half_deleted(memory_backend(), inf)
    with closing(half_deleted(backend)) as store:
        assert store.layers.checked_view().ledger.parked_rows == 20
        assert not moved.layers.checked_view().ledger.parked_rows
        assert exports(store) == exports(moved)


def stored_format(backend):
    with backend.snapshot() as view:
        return view.get(META, STATE_KEY).split(b",")[0]


def test_format_number_keeps_older_programs_out_while_rows_are_parked(backend):
    """They would take the parked rows for live ones."""
    with closing(half_deleted(backend)) as store:
        assert stored_format(backend) == b'{"format":4'
        compact(store)
        assert stored_format(backend) == b'{"format":3'


@pytest.mark.parametrize("steps_before", range(0, 40, 3))
def test_scrub_follows_the_parking_and_release_of_rows(steps_before):
    """Its running tallies agree with the ledger, wherever it is at the time."""
    store = open_store(memory_backend())
    fill(store, 12, 100)
    changes = [
        lambda: delete(store, b"k00002", b"k00009"),
        lambda: put(store, b"k00003"),
        lambda: compact(store),
    ]
    with closing(Scrub(store.backend)) as scrub:
        for _ in range(steps_before):
            assert not scrub.step(1)
        while changes or not scrub.done:
            if changes:
                changes.pop(0)()
                store.flushes.flush()
            assert not scrub.step(2)


def test_step_of_a_read_passes_few_parked_rows(monkeypatch):
    """Other requests wait for the step, however few live keys it finds."""
    monkeypatch.setattr(parked, "STEP_ROWS", 5)
    layers = half_deleted(memory_backend()).layers
    assert layers.page(b"k00010", None, None) == ([], b"k00015")
    assert layers.page(b"k00010", None, 41)[1] <= b"k00015"
    view = layers.checked_view()
    assert view.count_some(CURRENT, b"k00010", None, 100) == (0, b"k00015")


def test_puts_wait_for_the_parked_rows_that_they_displace():
    """Small puts could otherwise make one flush copy them all."""
    store = open_store(memory_backend(), flush_bytes=10_000)
    keys = fill(store, 10, 10_000)
    delete_range(store, keys)
    store.flushes.flush()
    for key in keys[:3]:
        assert not store.flushes.overloaded()
        put(store, key)
    assert store.flushes.overloaded()


def test_stubs_replace_the_copies_that_a_crash_has_left(backend):
    """A neighbor can take the room while the rows are being copied."""
    with closing(open_store(backend)) as store:
        fill(store, 40, 100)
        batch = WriteBatch()
        batch.put(REPLACED, put_key(42, b"k00010"), store.get(b"k00010"))
        store.backend.write(batch, Durability.VOLATILE)
        delete(store, b"k00010", b"k00030")
        store.flushes.flush()
        assert exports(store) == exports(half_deleted(memory_backend(), inf))


def damage(keyspace, key, change):
    """Return a backend with parked rows, after ``change`` has rewritten one row."""
    backend = memory_backend()
    half_deleted(backend).close()
    with backend.snapshot() as view:
        value = change(view.get(keyspace, key))
    batch = WriteBatch()
    if value is None:
        batch.delete(keyspace, key)
    else:
        batch.put(keyspace, key, value)
    backend.write(batch, Durability.VOLATILE)
    return backend


def flip(value):
    return bytes([value[0] ^ 1]) + value[1:]


@pytest.mark.parametrize("change", [flip, lambda value: None], ids=["flipped", "lost"])
@pytest.mark.parametrize(
    ("keyspace", "key"),
    [(PARKED, b"k00015"), (CURRENT, b"k00015"), (REPLACED, put_key(42, b"k00015"))],
)
def test_damage_to_a_parked_row_is_found(keyspace, key, change):
    """Neither its mark, nor the row, nor its stub can change unnoticed."""
    backend = damage(keyspace, key, change)
    with backend.snapshot() as view:
        assert [finding for part in check_view(view) for finding in part.findings]
    store = Store(backend)
    with pytest.raises(CorruptionError):
        store.get(b"k00015", 41)


def test_lost_meta_row_brings_no_key_back():
    """A salvage takes the rows that the check yields."""
    with damage(META, STATE_KEY, lambda value: None).snapshot() as view:
        parts = [part for part in check_view(view) if part.keyspace == CURRENT]
    assert sum(len(part.rows) for part in parts) == 20


@pytest.mark.parametrize("change", [flip, lambda value: None], ids=["flipped", "lost"])
@pytest.mark.parametrize(
    ("keyspace", "key"),
    [(PARKED, b"k00015"), (CURRENT, b"k00015"), (REPLACED, put_key(42, b"k00015"))],
)
def test_damage_to_a_parked_row_changes_no_live_key(keyspace, key, change):
    """A salvage gets all the live keys, and none that was deleted."""
    with damage(keyspace, key, change).snapshot() as view:
        parts = [part for part in check_view(view) if part.keyspace == CURRENT]
    keys = sorted(key for part in parts for key, _ in part.rows)
    assert keys == [b"k%05d" % number for number in [*range(10), *range(30, 40)]]


def test_late_count_of_the_values_takes_parked_rows_for_history(backend):
    """An upgraded store is counted only once it gets a quota."""
    with closing(half_deleted(backend)) as store:
        expected = store.layers.checked_view().ledger.value_bytes
    with backend.snapshot() as view:
        state = decode_state(view.get(META, STATE_KEY))
    state = replace(state, ledger=replace(state.ledger, value_bytes={}))
    batch = WriteBatch()
    batch.put(META, STATE_KEY, encode_state(state))
    backend.write(batch, Durability.VOLATILE)
    reopened = CheckedBackend(backend)
    reopened.complete_ledger(lambda: None)
    with reopened.snapshot() as view:
        assert view.ledger.value_bytes == expected


def overwrite_only(store, keys):
    pass


def delete_and_flush(store, keys):
    delete_range(store, keys)
    store.flushes.flush()


@pytest.mark.parametrize("has_tombstones", [False, True])
@pytest.mark.parametrize(
    "before",
    [overwrite_only, delete_range, delete_in_one_txn, revoke, delete_and_flush],
)
def test_small_puts_count_the_large_rows_that_they_displace(before, has_tombstones):
    """The flush must copy those, whether they are live, deleted or parked."""
    store = open_store(memory_backend(), range_tombstones=has_tombstones)
    keys = fill(store, 30, 100_000)
    before(store, keys)
    assert store.flushes.displaced_bytes() == 0
    for count, key in enumerate(keys[:10], 1):
        put(store, key)
        put(store, key)
        put(store, b"new" + key)
        assert store.flushes.displaced_bytes() // 100_000 == count


def test_compaction_spares_the_copies_of_parked_rows():
    """That is the way out if the flush has no room for them."""
    store = open_store(memory_backend())
    keys = fill(store, 10, 100_000)
    delete_and_flush(store, keys)
    for key in keys:
        put(store, key)
    assert store.flushes.displaced_bytes() > 1_000_000
    store.layers.active.compacted[REPLACED] = [put_key(12, key) for key in keys]
    assert store.flushes.displaced_bytes() == 0


def test_key_that_a_transaction_creates_and_deletes_is_not_parked():
    """It has no row, which the flush used to report as damage."""
    store = open_store(memory_backend())
    write = store.begin()
    write.put(b"k", b"v", 0)
    finish(write.delete(b"k", b"l", None))
    write.commit()
    store.flushes.flush()
    assert store.range(ALL).count == 0
    assert not store.layers.checked_view().ledger.parked_rows
