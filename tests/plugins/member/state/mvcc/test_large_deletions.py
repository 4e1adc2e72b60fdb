"""Writes do not wait for the work that follows a large deletion, within bounds."""

from unittest.mock import patch

import pytest

from revstore.common.steps import finish
from revstore.proto.rpc_pb2 import DeleteRangeRequest
from revstore_member.state.apply.kv import apply_delete_range
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.writes import write
from revstore_member.state.mvcc.writes.tombstones import RangeTombstone
from tests.support.store import memory_store, put, put_keys

KEYS = 300
LIMITS = {"flush_events": 20, "overlay_events_max": 20, "overlay_bytes_max": 20_000}


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(write, "PAGE_ROWS", 8)
    monkeypatch.setattr(write, "PREV_BYTES_MAX", -1)


def filled_store(prefixes, key_bytes=8, **options):
    store = memory_store(**LIMITS, **options)
    for prefix in prefixes:
        put_keys(store, *(b"%c%0*d" % (prefix, key_bytes, n) for n in range(KEYS)))
    store.flushes.flush()
    return store


def delete_prefix(store, prefix):
    request = DeleteRangeRequest(key=bytes([prefix]), range_end=bytes([prefix + 1]))
    finish(apply_delete_range(store, request))


def accepted_puts(store):
    """Put keys until the store makes writes wait; return their number."""
    for count in range(10_000):
        if store.flushes.overloaded():
            return count
        put(store, b"~")
    raise AssertionError("unflushed writes are not limited")


@pytest.mark.parametrize("key_bytes", [8, 200])
def test_writes_go_on_while_deletions_are_expanded_and_flushed(key_bytes):
    """Not even a second deletion behind the flush of the first makes writes wait."""
    store = filled_store(b"abc", key_bytes, range_tombstones=True)
    for prefixes in (b"ab", b"c"):
        for prefix in prefixes:
            delete_prefix(store, prefix)
        while store.expanding:
            store.expand_step()
            assert not store.flushes.overloaded()
        store.flushes.begin()
        assert not store.flushes.overloaded()
    assert accepted_puts(store) > 2 * LIMITS["overlay_events_max"]


def test_writes_go_on_during_the_flush_of_an_immediate_deletion():
    """Without range tombstones, only a second large deletion waits for the flush."""
    store = filled_store(b"abc")
    delete_prefix(store, ord("a"))
    store.flushes.begin()
    assert not store.flushes.overloaded()
    delete_prefix(store, ord("b"))
    delete_prefix(store, ord("c"))
    assert store.flushes.overloaded()


def test_endless_deletions_wait_for_a_flush(monkeypatch):
    """The deletions beyond the limit on range tombstones count as ordinary writes."""
    monkeypatch.setattr(write, "_TOMBSTONES_MAX", 2)
    store = filled_store(b"abc", range_tombstones=True)
    for prefix in b"abc":
        assert not store.flushes.overloaded()
        delete_prefix(store, prefix)
        while store.expanding:
            store.expand_step()
    assert store.flushes.overloaded()


def test_range_tombstones_cost_other_ranges_nothing():
    """Only rows that a tombstone may hide are compared with it."""
    store = filled_store(b"abc", range_tombstones=True)
    delete_prefix(store, ord("b"))
    with patch.object(RangeTombstone, "hides") as hides:
        for lo, hi in ((b"a", b"b"), (b"c", b"\0")):
            assert store.range(RangeQuery(lo, hi, limit=100)).count == KEYS
    assert not hides.called
    assert store.range(RangeQuery(b"a", b"d", limit=100)).count == 2 * KEYS
