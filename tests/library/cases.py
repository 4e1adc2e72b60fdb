"""Test cases for all kinds of stores; each gets an empty store."""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import revstore
from revstore import (
    ApiError,
    Compare,
    Delete,
    EventType,
    Get,
    KeyValue,
    Operation,
    Position,
    Put,
    Txn,
    WatchEvent,
    errors,
)
from revstore.aio import AsyncStore
from revstore.codecs import Json, MsgPack, Pickle, Text
from revstore.errors import (
    CodecError,
    CompactedError,
    FutureRevisionError,
    LeaseNotFoundError,
    LimitError,
    UsageError,
)
from tests.library.stores import make_recipe

Case = Callable[[AsyncStore], Awaitable[None]]
WAIT_S = 20.0
KEYS = ("a", "b", "b/1", "b/2", "c")
SELECTIONS: dict[str, tuple[dict[str, Any], tuple[str, ...]]] = {
    "key": ({"key": "b"}, ("b",)),
    "absent": ({"key": "b/"}, ()),
    "prefix": ({"prefix": "b/"}, ("b/1", "b/2")),
    "every": ({"prefix": ""}, KEYS),
    "start": ({"start": "b/1"}, ("b/1", "b/2", "c")),
    "end": ({"end": b"b/1"}, ("a", "b")),
    "range": ({"start": b"b", "end": "c"}, ("b", "b/1", "b/2")),
}


def keys_of(rows: list[KeyValue]) -> tuple[str, ...]:
    """Return the keys as text."""
    return tuple(pair.key.decode() for pair in rows)


async def next_events(watcher: Any, count: int) -> list[WatchEvent]:
    """Return the next events of a watcher."""
    events = [await watcher.next_event(WAIT_S) for _ in range(count)]
    assert None not in events
    return events


async def pairs_have_revisions_and_versions(store: AsyncStore) -> None:
    """Pairs have revisions and versions, and writes return the previous pair on
    request."""
    first = (await store.put("a", "1")).revision
    again = await store.put(b"a", b"2", prev_kv=True)
    assert again.revision == first + 1 == store.revision
    assert again.prev is not None
    assert again.prev.value == b"1"
    assert await store.get("a") == KeyValue(b"a", b"2", first, first + 1, 2)
    assert await store.get("a", revision=first) == KeyValue(b"a", b"1", first, first, 1)
    deleted = await store.delete("a", prev_kv=True)
    assert (deleted.revision, deleted.deleted) == (first + 2, 1)
    assert deleted.prev[0].value == b"2"
    assert await store.get("a") is None
    assert await store.delete("a") == revstore.DeleteResult(first + 2, 0)


async def key_selections_work_in_all_calls(store: AsyncStore) -> None:
    """One key, a prefix or a range can be selected in each call that takes keys."""
    for selection, expected in SELECTIONS.values():
        first = (await store.put_many({key: key for key in KEYS})).revision
        assert keys_of([pair async for pair in store.range(**selection)]) == expected
        assert await store.count(**selection) == len(expected)
        past = [
            event.key.decode()
            async for event in store.history(**selection, since=first)
        ]
        assert tuple(past) == expected
        assert (await store.to_arrow(**selection)).num_rows == len(expected)
        (got,) = (await store.txn(success=[Get(**selection)])).results
        assert isinstance(got, revstore.RangeResult)
        assert keys_of(list(got.kvs)) == expected
        async with store.watch(**selection) as watcher:
            deleted = await store.delete(**selection, prev_kv=True)
            assert keys_of(list(deleted.prev)) == expected
            events = await next_events(watcher, len(expected))
            assert {event.key.decode() for event in events} == set(expected)
            await store.put_many({key: key for key in KEYS})
        (deleted,) = (await store.txn(success=[Delete(**selection)])).results  # type: ignore[assignment]  # a DeleteResult
        assert deleted.deleted == len(expected)
    everything = [await store.count(), len([pair async for pair in store.range()])]
    assert everything == [await store.count(prefix="")] * 2


async def invalid_selections_are_rejected(store: AsyncStore) -> None:
    """Conflicting arguments, empty keys and a delete without arguments raise
    UsageError."""
    for selection, why in (
        ({"key": "a", "prefix": "b"}, "one way"),
        ({"key": "a", "end": "b"}, "one way"),
        ({"key": ""}, "must not be empty"),
        ({"end": ""}, "no key is before"),
        ({"key": 7}, "bytes or str"),
    ):
        calls: list[Callable[..., Any]] = [store.count, store.delete, store.to_arrow]
        for call in calls:
            with pytest.raises(UsageError, match=why):
                await call(**selection)
        for call in (store.range, store.watch, store.history):
            with pytest.raises(UsageError, match=why):
                call(**selection)
    with pytest.raises(UsageError, match="select a key"):
        await store.delete()
    with pytest.raises(UsageError, match="must not be empty"):
        await store.put("", "x")
    with pytest.raises(UsageError, match="bytes or str"):
        await store.put("x", 7)  # type: ignore[arg-type]  # on purpose


async def ranges_are_consistent(store: AsyncStore) -> None:
    """A range is read at one revision, even if keys change during iteration."""
    for first in range(0, 2500, 100):
        await store.put_many((f"{n:04}", b"old") for n in range(first, first + 100))
    rows = store.range()
    head = await anext(rows)
    await store.delete(prefix="02")
    await store.put("0001", "new")
    rest = [pair async for pair in rows]
    assert [pair.key for pair in (head, *rest)] == [b"%04d" % n for n in range(2500)]
    assert {pair.value for pair in rest} == {b"old"}


async def ranges_have_options(store: AsyncStore) -> None:
    """Ranges support a limit, reverse order and keys only, and can be closed early."""
    await store.put_many((f"{n:03}", str(n)) for n in range(100))
    rows = [pair async for pair in store.range(limit=3, reverse=True)]
    assert keys_of(rows) == ("099", "098", "097")
    rows = [pair async for pair in store.range(start="05", limit=2, keys_only=True)]
    assert [(pair.key, pair.value) for pair in rows] == [(b"050", b""), (b"051", b"")]
    async with store.range() as half:
        assert (await anext(half)).key == b"000"
    assert [pair async for pair in half] == []


async def put_many_is_one_transaction(store: AsyncStore) -> None:
    """``put_many`` takes a dict, a list or a generator of pairs, and rejects anything
    else."""
    revision = (await store.put_many({"aa": "1", "bb": "2"})).revision
    assert {pair.mod_revision async for pair in store.range()} == {revision}
    assert (await store.put_many([("aa", "3")])).revision == revision + 1
    with pytest.raises(UsageError, match="a dict, or tuples"):
        await store.put_many(["ab", "cd"])  # type: ignore[list-item]  # on purpose
    with pytest.raises(ApiError, match="each key only once") as caught:
        await store.put_many([("a", "1"), ("a", "2")])
    assert caught.value == errors.DUPLICATE_KEY
    with pytest.raises(LimitError, match="max_txn_ops"):
        await store.put_many((str(number), "") for number in range(129))
    with pytest.raises(LimitError, match="max_request_bytes"):
        await store.put("large", bytes(1_600_000))
    assert store.revision == revision + 1


async def replace_detects_changes(store: AsyncStore) -> None:
    """``replace`` fails if the key has changed; ``if_revision=0`` requires that it does
    not exist."""
    created = await store.replace("a", "1", if_revision=0)
    assert created is not None
    assert await store.replace("a", "x", if_revision=0) is None
    assert await store.replace("a", "2", if_revision=created.revision) is not None
    assert await store.replace("a", "x", if_revision=created.revision) is None
    pair = await store.get("a")
    assert pair is not None
    assert pair.value == b"2"


async def transactions_run_one_branch(store: AsyncStore) -> None:
    """Results are in the order of the operations, and transactions can be nested."""
    steps: list[Operation] = [Put("a", "1"), Get("a"), Txn(success=[Put("b", "2")])]
    result = await store.txn([Compare.version("a", "=", 0)], steps, [Get("a")])
    assert result.succeeded
    put, got, nested = result.results
    assert put == revstore.PutResult(result.revision)
    assert isinstance(got, revstore.RangeResult)
    assert got.kvs[0].value == b"1"
    assert isinstance(nested, revstore.TxnResult)
    pair = await store.get("a")
    assert pair is not None
    compares = [
        Compare.value("a", "=", "1"),
        Compare.version("a", "<", 2),
        Compare.create("a", "=", pair.create_revision),
        Compare.mod("a", ">", pair.mod_revision - 1),
        Compare.lease("a", "!=", 5),
    ]
    assert (await store.txn(compares)).succeeded
    for compare in compares:
        opposite = {"=": "!=", "!=": "=", "<": ">", ">": "<"}[compare.operator]
        wrong = Compare(compare.key, opposite, compare.field, compare.operand)
        assert not (await store.txn([*compares, wrong])).succeeded
    with pytest.raises(UsageError, match="unknown operator"):
        Compare.version("a", "==", 0)
    with pytest.raises(UsageError, match="not an operation"):
        await store.txn(success=["put"])  # type: ignore[list-item]  # on purpose


async def codecs_convert_all_values(store: AsyncStore) -> None:
    """A codec is used for all arguments and results with values."""
    for codec, old, new in (
        (Json(dict[str, int]), {"a": 1}, {"a": 2}),
        (MsgPack(dict[str, int]), {"a": 1}, {"a": 2}),
        (Text(), "one", "two"),
    ):
        typed: Any = store.with_codec(codec)
        first = (await typed.put("k", old)).revision
        async with typed.watch("k", start_revision=first, prev_kv=True) as watcher:
            assert (await typed.replace("k", new, if_revision=first)) is not None
            events: list[Any] = await next_events(watcher, 2)
            assert [event.value for event in events] == [old, new]
            assert events[1].prev.value == old
        assert (await typed.get("k")).value == new
        assert (await typed.at(first).get("k")).value == old
        assert [pair.value async for pair in typed.range()] == [new]
        same = await typed.txn(
            [Compare.value("k", "=", new)], [Put("k", old), Get("k")]
        )
        assert same.results[1].kvs[0].value == old
        assert (await typed.delete("k", prev_kv=True)).prev[0].value == old
        past = [event.value async for event in typed.history("k", since=first)]
        assert past == [old, new, old, None]
        assert (await typed.to_arrow("k", since=first)).num_rows == 4
        for wrong in (typed.put("k", 7), typed.put_many({"k": 7})):
            with pytest.raises(CodecError, match="cannot encode"):
                await wrong
        await store.put("k", b"\xff")
        with pytest.raises(CodecError, match="b'k'"):
            await typed.get("k")
        await store.delete("k")
        await typed.sync()
    with pytest.raises(UsageError, match="not pickled"):
        Pickle()
    with pytest.raises(UsageError, match=r"Text\(\)"):
        store.with_codec(Text)  # type: ignore[arg-type]  # on purpose
    with pytest.raises(UsageError, match="no method encode"):
        store.with_codec(7)  # type: ignore[arg-type]  # on purpose


async def views_read_one_revision(store: AsyncStore) -> None:
    """``at`` returns a view with all read methods."""
    await store.put("a", "1")
    revision = (await store.put_many({"a": "2", "b": "2"})).revision
    await store.delete("b")
    then = store.at(revision)
    pair = await then.get("a")
    assert pair is not None
    assert pair.value == b"2"
    assert keys_of([pair async for pair in then.range()]) == ("a", "b")
    assert await then.count() == 2
    assert (await then.to_arrow(since=revision)).num_rows == 2
    assert [event.revision async for event in then.history("b", since=revision)] == [
        revision
    ]


async def compaction_discards_history(store: AsyncStore) -> None:
    """Reading compacted or future revisions raises specific errors with advice."""
    old = (await store.put("a", "1")).revision
    await store.delete("a")
    newest = (await store.put("a", "2")).revision
    await store.compact(newest, physical=True)
    for call in (store.at(old).get, store.at(old).count):
        with pytest.raises(CompactedError, match="newer revision"):
            await call("a")
    with pytest.raises(CompactedError):
        await store.compact(old)
    with pytest.raises(CompactedError):
        assert [event async for event in store.history("a", since=old)]
    assert [event.value async for event in store.history("a")] == [b"2"]
    with pytest.raises(FutureRevisionError, match="not reached"):
        await store.get("a", revision=newest + 1)
    async with store.watch("a", start_revision=old) as watcher:
        with pytest.raises(revstore.WatchCanceled) as caught:
            await watcher.next_event(WAIT_S)
    assert caught.value.compact_revision == caught.value.next_revision == newest
    await store.put("unrelated", "")
    await store.compact()
    await store.compact()
    with pytest.raises(CompactedError):
        await store.get("unrelated", revision=newest)


async def history_has_all_events(store: AsyncStore) -> None:
    """Events are in order and include deletes; in a table the value of a delete is
    null."""
    first = (await store.put("a", "1")).revision
    await store.put("b", "x")
    await store.delete("a")
    await store.put("a", "2")
    await store.put("b", "y")
    past = [
        (event.type, event.value) async for event in store.history("a", since=first)
    ]
    assert past == [
        (EventType.PUT, b"1"),
        (EventType.DELETE, None),
        (EventType.PUT, b"2"),
    ]
    later = [event.revision async for event in store.history(since=first + 3)]
    assert later == [first + 3, first + 4]
    table = await store.to_arrow("a", since=first)
    assert table.column("value").to_pylist() == [b"1", None, b"2"]
    assert table.column("type").to_pylist() == ["put", "delete", "put"]


async def watches_deliver_past_and_new_events(store: AsyncStore) -> None:
    """Each event is delivered once, with the previous pair on request."""
    first = (await store.put("a", "1")).revision
    async with store.watch(prefix="", start_revision=first, prev_kv=True) as watcher:
        await store.delete("a")
        put, deleted = await next_events(watcher, 2)
        assert (put.type, put.key, put.revision) == (EventType.PUT, b"a", first)
        assert (deleted.type, deleted.revision) == (EventType.DELETE, first + 1)
        assert deleted.prev is not None
        assert deleted.prev.value == b"1"
        assert await watcher.next_event(0.0) is None
        reading = asyncio.create_task(watcher.next_event(WAIT_S))
        await store.put("b", "2")
        event = await reading
        assert event is not None
        assert event.value == b"2"
    assert await watcher.next_event() is None
    async with store.watch("a", puts=False) as deletes, store.watch("a") as polled:
        await store.put("a", "1")
        await store.delete("a")
        assert (await next_events(deletes, 1))[0].type is EventType.DELETE
        for _ in range(1000):
            event = (
                event if event.key == b"a" else await polled.next_event(0.0) or event
            )
        assert event.key == b"a"


async def watches_resume_after_any_event(store: AsyncStore) -> None:
    """A watch can resume after any event, even between events in one transaction."""
    first = (await store.put_many({"a": "1", "b": "1", "c": "1"})).revision
    await store.put("b", "2")
    await store.delete(prefix="")
    await store.put("d", "3")
    everything = [event.position async for event in store.history(since=first)]
    assert len(everything) == 3 + 1 + 3 + 1
    for cut in range(len(everything) + 1):
        async with store.watch(start_revision=first) as watcher:
            await next_events(watcher, cut)
            after = watcher.position
            assert after in (
                (*everything[cut - 1 : cut], Position(first - 1))[0],
                Position(after.revision),
            )
            assert watcher.revision == (
                after.revision - 1 if after.key else after.revision
            )
        async with store.watch(after=Position.parse(str(after))) as watcher:
            remaining = await next_events(watcher, len(everything) - cut)
            assert [event.position for event in remaining] == everything[cut:]
            assert await watcher.next_event(0.0) is None
    with pytest.raises(UsageError, match="not both"):
        store.watch(after=after, start_revision=1)
    with pytest.raises(UsageError, match=r"Position\.parse"):
        store.watch(after=tuple(after))  # type: ignore[arg-type]  # on purpose


async def batches_are_complete_revisions(store: AsyncStore) -> None:
    """A batch without events is a progress notification."""
    async with store.watch() as watcher:
        # Saved now, this position resumes here instead of at the start of the history.
        assert watcher.position == Position(store.revision)
        revision = (await store.put_many({"a": "1", "b": "1"})).revision
        batch = None
        while batch is None or not batch.events:
            batch = await watcher.next_batch(WAIT_S)
        assert [event.key for event in batch.events] == [b"a", b"b"]
        assert watcher.revision == batch.revision == revision
    async with store.watch("never") as idle:
        last = (await store.put("a", "1")).revision
        while idle.revision < last:
            idle.request_progress()
            await idle.next_batch(0.1)


async def leases_delete_their_keys(store: AsyncStore) -> None:
    """Keys are deleted when their lease is revoked, which also happens at the end of
    the block."""
    async with await store.lease(60) as lease:
        await store.put("a", "1", lease=lease)
        await store.txn(success=[Put("b", "1", lease=lease.id)])
        assert await lease.keep_alive() == lease.ttl_s == 60
        info = await store.time_to_live(lease, keys=True)
        assert 0 < info.ttl_s <= info.granted_ttl_s == 60
        assert sorted(info.keys) == [b"a", b"b"]
        assert lease.id in await store.leases()
    assert await store.count() == 0
    assert await lease.keep_alive() == await store.keep_alive(lease.id) == 0
    assert (await store.time_to_live(lease)).ttl_s == -1
    for call in (
        lease.revoke(),
        store.revoke(lease),
        store.put("a", "1", lease=lease),
    ):
        with pytest.raises(LeaseNotFoundError, match="grant another one"):
            await call
    mine = await store.lease(60, lease_id=777)
    with pytest.raises(ApiError, match="leave out lease_id"):
        await store.lease(60, lease_id=777)
    await mine.revoke()


async def renewed_leases_report_their_loss(store: AsyncStore) -> None:
    """A lease is renewed in the background until it is revoked or released."""
    lease = await store.lease(3, keep=True)
    assert not lease.lost
    assert await lease.wait_lost(0.01) == ""
    await store.revoke(lease.id)
    assert "revoked" in await lease.wait_lost(WAIT_S)
    assert lease.lost
    released = (await store.lease(60)).keep()
    released.release()
    assert not released.lost
    with pytest.raises(UsageError, match="keep"):
        await released.wait_lost()
    await released.revoke()


async def stores_support_concurrent_calls(store: AsyncStore) -> None:
    """Concurrent puts have different revisions, and a watcher receives all of them in
    order."""
    async with store.watch(prefix="k") as watcher:
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(next_events(watcher, 50))
            puts = [group.create_task(store.put(f"k{n}", "")) for n in range(50)]
        revisions = sorted(put.result().revision for put in puts)
        assert revisions == list(range(revisions[0], revisions[0] + 50))
        assert [event.revision for event in reading.result()] == revisions


async def invalid_numbers_are_rejected(store: AsyncStore) -> None:
    """Invalid revisions, limits, ids and times raise UsageError before the call is
    executed."""
    any_store: Any = store
    lease = await any_store.lease(60, keep=True)
    async with any_store.watch() as watcher:
        lock, queue = (make_recipe(name, any_store, "x") for name in ("Lock", "Queue"))
        from_0: list[tuple[str, Callable[[Any], Any]]] = [
            ("revision", lambda n: any_store.get("a", revision=n)),
            ("revision", lambda n: any_store.range(revision=n)),
            ("revision", lambda n: any_store.count(revision=n)),
            ("revision", lambda n: any_store.hash_kv(n)),
            ("revision", lambda n: any_store.txn(success=[Get("a", revision=n)])),
            ("limit", lambda n: any_store.txn(success=[Get("a", limit=n)])),
            ("limit", lambda n: any_store.range(limit=n)),
            ("since", lambda n: any_store.history(since=n)),
            ("since", lambda n: any_store.to_arrow(since=n)),
            ("start_revision", lambda n: any_store.watch(start_revision=n)),
            ("revision", lambda n: any_store.watch(after=Position(n, b"a"))),
            ("mod_revision", lambda n: any_store.replace("a", "", if_revision=n)),
            ("version", lambda n: any_store.txn([Compare.version("a", "=", n)])),
            ("create_revision", lambda n: any_store.txn([Compare.create("a", "=", n)])),
            ("lease", lambda n: any_store.txn([Compare.lease("a", "=", n)])),
            ("lease", lambda n: any_store.put("a", "", lease=n)),
            ("lease", lambda n: any_store.txn(success=[Put("a", "", lease=n)])),
            ("lease", lambda n: any_store.revoke(n)),
            ("lease", lambda n: any_store.keep_alive(n)),
            ("lease", lambda n: any_store.time_to_live(n)),
            ("lease_id", lambda n: any_store.lease(60, lease_id=n)),
        ]
        from_1: list[tuple[str, Callable[[Any], Any]]] = [
            ("revision", lambda n: any_store.at(n)),
            ("revision", lambda n: any_store.compact(n)),
            ("ttl_s", lambda n: any_store.lease(n)),
            *(
                ("ttl_s", lambda n, name=name: make_recipe(name, store, "x", ttl_s=n))
                for name in ("Lock", "Election", "Queue")
            ),
        ]
        times: list[tuple[str, Callable[[Any], Any]]] = [
            ("timeout_s", watcher.next_event),
            ("timeout_s", watcher.next_batch),
            ("timeout_s", lease.wait_lost),
            ("timeout_s", lock.acquire),
            ("timeout_s", queue.take),
            ("timeout_s", lambda n: anext(queue.jobs(n))),
        ]
        for calls, wrong in (
            (from_0, (-1, 1.5, "7", 1 << 63)),
            (from_1, (0, -1, 1.5, "7", 1 << 63)),
            (times, (-1, math.nan, "7")),
        ):
            for name, call in calls:
                for number in wrong:
                    with pytest.raises(UsageError, match=f"^{name} must be"):
                        await await_if_needed(call(number))
    assert await store.count() == 0
    await lease.revoke()


async def await_if_needed(result: Any) -> None:
    """Await the result of an asynchronous call; others have already raised."""
    if inspect.isawaitable(result):
        await result


CASES: list[Case] = [
    invalid_numbers_are_rejected,
    pairs_have_revisions_and_versions,
    key_selections_work_in_all_calls,
    invalid_selections_are_rejected,
    ranges_are_consistent,
    ranges_have_options,
    put_many_is_one_transaction,
    replace_detects_changes,
    transactions_run_one_branch,
    codecs_convert_all_values,
    views_read_one_revision,
    compaction_discards_history,
    history_has_all_events,
    watches_deliver_past_and_new_events,
    watches_resume_after_any_event,
    batches_are_complete_revisions,
    leases_delete_their_keys,
    renewed_leases_report_their_loss,
    stores_support_concurrent_calls,
]
