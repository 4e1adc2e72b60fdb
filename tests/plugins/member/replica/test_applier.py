"""Long requests are applied in steps, and the member serves reads in between."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore.types import ApplyResult
from revstore_member.replica.mode import Mode
from revstore_member.replica.storage.applier import DEFERRED_MAX
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.reads.view import MidTxnView
from revstore_member.state.mvcc.writes import layers, write
from revstore_member.state.requests import Tag
from revstore_member.state.watch.stream import WatchStream
from tests.support.lease_keys import lease_keys
from tests.support.members.virtual_shell import VirtualShell
from tests.support.members.watch_sink import Sink

KEYS = 5000
COUNT_ALL = RangeQuery(b"\0", b"\0", count_only=True)
ALL_KEYS: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
def shell(shell: VirtualShell, request: pytest.FixtureRequest) -> VirtualShell:
    """Return a member that applies in steps and has many keys on one lease."""
    shell.serve(backend=getattr(request, "param", "memory"), mode=Mode(uses_steps=True))
    shell.propose(Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=7, TTL=1000))
    for first in range(0, KEYS, 100):
        txn = r.TxnRequest()
        for number in range(first, first + 100):
            txn.success.add(request_put=r.PutRequest(key=b"key%05d" % number, lease=7))
        shell.propose(Tag.TXN, txn)
    shell.settle()
    return shell


def begin(shell: VirtualShell, tag: Tag, request: Any) -> list[Any]:
    """Propose a request and run its first steps."""
    results = shell.propose(tag, request)
    shell.sync()
    return results


COMPARE = r.Compare(**ALL_KEYS, target="VERSION", result="GREATER", version=0)
SORT = r.RangeRequest(**ALL_KEYS, sort_order="ASCEND", sort_target="VALUE", limit=1)
PUT = r.RequestOp(request_put=r.PutRequest(key=b"new"))
DELETE = r.DeleteRangeRequest(**ALL_KEYS, prev_kv=True)
NESTED = r.TxnRequest()
for _outer in range(40):
    _inner = NESTED.success.add().request_txn
    for _number in range(50):
        _inner.success.add().request_put.key = b"new%d.%d" % (_outer, _number)
MULTI_STEP_TXNS = {
    "compares": (r.TxnRequest(compare=[COMPARE] * 3, success=[PUT]), KEYS + 1),
    "puts": (NESTED, KEYS + 2000),
}
DELETE_TXN = r.TxnRequest(success=[r.RequestOp(request_delete_range=DELETE)])
SORT_TXN = r.TxnRequest(success=[PUT, *[r.RequestOp(request_range=SORT)] * 3])
DEFERRED_REQUESTS = {
    "delete": (Tag.DELETE_RANGE, DELETE, 0),
    "delete in a transaction": (Tag.TXN, DELETE_TXN, 0),
    "revoke": (Tag.LEASE_REVOKE, r.LeaseRevokeRequest(ID=7), 0),
    "sorts": (Tag.TXN, SORT_TXN, KEYS + 1),
}
on_lmdb = pytest.mark.parametrize("shell", ["lmdb"], indirect=True)


def begin_nested(shell: VirtualShell) -> list[Any]:
    """Apply only some of the puts in ``NESTED``."""
    results = begin(shell, Tag.TXN, NESTED)
    while shell.replica.store.layers.get(b"new0.0") is None:
        shell.run_next()
    return results


@pytest.mark.slow
@pytest.mark.parametrize("name", DEFERRED_REQUESTS)
def test_put_overtakes_deferred_work(shell: VirtualShell, name: str) -> None:
    """A put need not wait for an earlier long request's events or result."""
    tag, request, remaining = DEFERRED_REQUESTS[name]
    replica, store = shell.replica, shell.replica.store
    revision = store.revision
    results = begin(shell, tag, request)
    later = begin(shell, Tag.PUT, r.PutRequest(key=b"later"))
    while not later:
        shell.run_next()
        replica.pump()
    assert store.expanding or not results
    assert store.range(COUNT_ALL).count == remaining + 1
    shell.settle()
    assert (results[0].revision, later[0].revision) == (revision + 1, revision + 2)
    assert not store.expanding
    assert not replica.busy()


@pytest.mark.slow
def test_compaction_waits_for_delete_events(shell: VirtualShell) -> None:
    """A live watcher gets previous values even if a compaction follows immediately."""
    replica, sink = shell.replica, Sink()
    WatchStream(replica.hub, sink).create(
        r.WatchCreateRequest(**ALL_KEYS, prev_kv=True)
    )
    begin(shell, Tag.DELETE_RANGE, DELETE)
    request = r.CompactionRequest(revision=replica.store.revision)
    compacted = begin(shell, Tag.COMPACTION, request)
    while not compacted:
        shell.run_next()
        replica.pump()
    shell.settle()
    assert sum(event.HasField("prev_kv") for event in sink.take()[-1].events) == KEYS


@pytest.mark.slow
def test_repeated_deletions_do_not_prevent_flushes(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flush starts even though there is always another large delete queued."""
    # A deletion stays large only if one page cannot pass all the deleted keys.
    monkeypatch.setattr(layers, "PAGE_ROWS", 128)
    for _ in range(40):
        shell.put(b"a")
        results = begin(shell, Tag.DELETE_RANGE, DELETE)
    shell.replica.flusher.sync_soon()
    while not shell.replica.flusher.running:
        shell.run_next()
        shell.replica.pump()
    assert shell.replica.applier.entries
    assert not results


@pytest.mark.slow
def test_deferred_results_are_limited(shell: VirtualShell) -> None:
    """Entries beyond the limit wait, subject to the usual proposal backpressure."""
    for _ in range(2 * DEFERRED_MAX):
        begin(shell, Tag.TXN, SORT_TXN)
    assert len(shell.replica.applier.deferred) == DEFERRED_MAX


@pytest.mark.slow
def test_deferred_ranges_use_bounded_memory(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Memory does not grow with the product of a transaction's puts and ranges."""
    views = Mock(wraps=MidTxnView)
    monkeypatch.setattr(write, "MidTxnView", views)
    count = r.RequestOp(request_range=r.RangeRequest(**ALL_KEYS, count_only=True))
    request = r.TxnRequest(success=[*NESTED.success, *[count] * 30])
    results = begin(shell, Tag.TXN, request)
    shell.settle()
    assert 0 < views.call_count <= 10
    responses = r.TxnResponse.FromString(results[0].body).responses[-30:]
    assert {response.response_range.count for response in responses} == {KEYS + 2000}


@pytest.mark.slow
@on_lmdb
def test_range_tombstone_is_flushed_on_close(shell: VirtualShell) -> None:
    """The final flush includes all events, and the client gets STOPPED."""
    results = begin(shell, Tag.DELETE_RANGE, DELETE)
    assert shell.replica.store.expanding
    shell.close()
    assert results == [errors.STOPPED]
    store = shell.open(shell.path, backend="lmdb").store
    assert store.range(COUNT_ALL).count == 0
    assert len(store.events(store.revision, 1, 1)[0]) == KEYS


def test_failed_deferred_result_is_a_timeout(shell: VirtualShell) -> None:
    """The write has taken effect, so its error must not be one that clients retry."""
    results = begin(shell, Tag.DELETE_RANGE, DELETE)
    shell.replica.store.suspend()
    while not results:
        shell.run_next()
    assert results == [errors.TIMEOUT]
    shell.replica.store.reload()


@pytest.mark.parametrize("name", MULTI_STEP_TXNS)
def test_reads_during_long_request(shell: VirtualShell, name: str) -> None:
    """Reads see the previous revision, and later proposals wait."""
    request, remaining = MULTI_STEP_TXNS[name]
    replica, store = shell.replica, shell.replica.store
    revision = store.revision
    results = begin(shell, Tag.TXN, request)
    later = shell.put(b"later")
    iterations = 0
    while not results:
        assert store.revision == revision
        assert store.range(COUNT_ALL).count == KEYS
        assert store.get(b"key00000") is not None
        assert store.get(b"new0.0") is None
        assert len(lease_keys(store, 7)) == KEYS
        assert not later
        assert replica.busy()
        replica.tick()
        shell.run_next()
        iterations += 1
    assert iterations > 1
    assert isinstance(results[0], ApplyResult)
    assert results[0].revision == revision + 1
    assert store.range(COUNT_ALL).count == remaining
    shell.settle()
    assert later[0].revision == revision + 2


@on_lmdb
def test_partial_entry_is_replayed_on_restart(shell: VirtualShell) -> None:
    """Shutdown discards the partial changes, and startup applies the entry again."""
    results = begin_nested(shell)
    assert not results
    shell.close()
    assert results == [errors.STOPPED]
    replica = shell.open(shell.path, backend="lmdb")
    assert replica.store.range(COUNT_ALL).count == KEYS
    shell.settle()
    assert replica.store.range(COUNT_ALL).count == KEYS + 2000


def test_drop_partial_entry(shell: VirtualShell) -> None:
    """Partial changes are rolled back, and the client gets a timeout."""
    store = shell.replica.store
    before = store.range(RangeQuery(b"\0", b"\0"))
    results = begin_nested(shell)
    shell.replica.applier.drop(errors.TIMEOUT)
    assert results == [errors.TIMEOUT]
    assert store.range(RangeQuery(b"\0", b"\0")) == before
    assert len(lease_keys(store, 7)) == KEYS


@pytest.mark.slow
def test_flush_waits_for_current_entry(shell: VirtualShell) -> None:
    """A read view requested in the middle of an entry includes all of it."""
    readers: list[Any] = []
    results = begin(shell, Tag.DELETE_RANGE, r.DeleteRangeRequest(**ALL_KEYS))
    shell.replica.open_snapshot(readers.append)
    shell.run_thread_work()
    assert not readers
    while not results:
        shell.run_next()
    shell.settle()
    assert readers[0].count("current", b"", None) == 0
    readers[0].close()


def test_read_view_opens_under_write_load(shell: VirtualShell) -> None:
    """Backups and snapshots wait for one flush, not for a pause between writes."""
    readers: list[Any] = []
    begin(shell, Tag.PUT, r.PutRequest(key=b"before"))
    shell.replica.open_snapshot(readers.append)
    begin(shell, Tag.PUT, r.PutRequest(key=b"during"))
    shell.thread_work.popleft()()
    with readers[0] as reader:
        assert reader.get("current", b"before")


@pytest.mark.slow
def test_large_overlay_is_freed_after_its_flush(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Freeing a flushed overlay in steps does not affect reads or history."""
    monkeypatch.setattr(
        "revstore_member.replica.storage.flusher.FREE_INLINE_MAX", KEYS // 2
    )
    store = shell.replica.store
    overlay, history = store.layers.active, store.events(1, KEYS, 1 << 30)
    assert len(overlay.events) == KEYS
    shell.replica.flusher.when_flushed(Mock())
    shell.settle()
    assert (overlay.events, overlay.records) == ([], {})
    assert store.range(COUNT_ALL).count == KEYS
    assert store.events(1, KEYS, 1 << 30) == history
