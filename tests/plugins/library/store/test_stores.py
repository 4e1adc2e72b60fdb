"""Tests that every kind of store behaves the same."""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore import (
    Compare,
    Delete,
    EventType,
    Get,
    KeyValue,
    Position,
    Put,
    Txn,
    errors,
)
from revstore.aio import AsyncStore
from revstore.codecs import Json, MsgPack, Pickle, Text
from revstore.errors import Unavailable, UsageError
from revstore_library.embedded.settings import setting_types
from tests.plugins.library.store.stores import Open, make_recipe
from tests.support.library import get_value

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


def key_names(rows: Iterable[KeyValue]) -> tuple[str, ...]:
    return tuple(pair.key.decode() for pair in rows)


async def next_events(watcher: Any, count: int) -> list[revstore.WatchEvent]:
    events = [await watcher.next_event(WAIT_S) for _ in range(count)]
    assert None not in events
    return events


async def test_pairs_have_revisions_and_versions(store: AsyncStore) -> None:
    """Pairs carry revisions and versions, and writes can return the previous pair."""
    first = (await store.put("a", "1")).revision
    second = await store.put(b"a", b"2", prev_kv=True)
    assert second.revision == first + 1 == store.revision
    assert get_value(second.prev) == b"1"
    assert await store.get("a") == KeyValue(b"a", b"2", first, first + 1, 2)
    assert await store.get("a", revision=first) == KeyValue(b"a", b"1", first, first, 1)
    deleted = await store.delete("a", prev_kv=True)
    assert (deleted.revision, deleted.deleted) == (first + 2, 1)
    assert deleted.prev[0].value == b"2"
    assert await store.get("a") is None
    assert await store.delete("a") == revstore.DeleteResult(first + 2, 0)


async def test_key_selections_work_in_all_calls(store: AsyncStore) -> None:
    """Every call that selects keys accepts a single key, a prefix or a range."""
    for selection, expected in SELECTIONS.values():
        first = (await store.put_many({key: key for key in KEYS})).revision
        assert key_names([pair async for pair in store.range(**selection)]) == expected
        assert await store.count(**selection) == len(expected)
        history = store.history(**selection, since=first)
        assert key_names([event.kv async for event in history]) == expected
        assert (await store.to_arrow(**selection)).num_rows == len(expected)
        (range_result,) = (await store.txn(success=[Get(**selection)])).results
        assert isinstance(range_result, revstore.RangeResult)
        assert key_names(range_result.kvs) == expected
        async with store.watch(**selection) as watcher:
            deleted = await store.delete(**selection, prev_kv=True)
            assert key_names(deleted.prev) == expected
            events = await next_events(watcher, len(expected))
            assert {event.key.decode() for event in events} == set(expected)
            await store.put_many({key: key for key in KEYS})
        (deleted,) = (await store.txn(success=[Delete(**selection)])).results  # type: ignore[assignment]  # a DeleteResult
        assert deleted.deleted == len(expected)
    everything = [await store.count(), len([pair async for pair in store.range()])]
    assert everything == [await store.count(prefix="")] * 2


async def test_invalid_selections_are_rejected(store: AsyncStore) -> None:
    """Conflicting arguments, empty keys and a bare ``delete()`` raise UsageError."""
    for selection, message in (
        ({"key": "a", "prefix": "b"}, "only one of"),
        ({"key": "a", "start": "b"}, "only one of"),
        ({"key": ""}, "must not be empty"),
        ({"end": ""}, "before every key"),
        ({"key": 7}, "bytes or str"),
    ):
        calls: list[Callable[..., Any]] = [store.count, store.delete, store.to_arrow]
        for call in calls:
            with pytest.raises(UsageError, match=message):
                await call(**selection)
        for call in (store.range, store.watch, store.history):
            with pytest.raises(UsageError, match=message):
                call(**selection)
    with pytest.raises(UsageError, match="select a key"):
        await store.delete()
    with pytest.raises(UsageError, match="must not be empty"):
        await store.put("", "x")
    with pytest.raises(UsageError, match="bytes or str"):
        await store.put("x", 7)  # type: ignore[arg-type]


@pytest.mark.slow
async def test_ranges_are_consistent(store: AsyncStore) -> None:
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


async def test_range_options(store: AsyncStore) -> None:
    """Ranges support a limit, reverse order and keys only, and can be closed early."""
    await store.put_many((f"{n:03}", str(n)) for n in range(100))
    rows = [pair async for pair in store.range(limit=3, reverse=True)]
    assert key_names(rows) == ("099", "098", "097")
    rows = [pair async for pair in store.range(start="05", limit=2, keys_only=True)]
    assert [(pair.key, pair.value) for pair in rows] == [(b"050", b""), (b"051", b"")]
    async with store.range() as unfinished:
        assert (await anext(unfinished)).key == b"000"
    assert [pair async for pair in unfinished] == []


async def test_put_many_is_one_transaction(store: AsyncStore) -> None:
    """``put_many`` accepts a dict or an iterable of pairs, and nothing else."""
    revision = (await store.put_many({"aa": "1", "bb": "2"})).revision
    assert {pair.mod_revision async for pair in store.range()} == {revision}
    assert (await store.put_many([("aa", "3")])).revision == revision + 1
    with pytest.raises(UsageError, match="expects a dict or"):
        await store.put_many(["ab", "cd"])  # type: ignore[list-item]
    with pytest.raises(errors.ApiError, match="each key only once") as caught:
        await store.put_many([("a", "1"), ("a", "2")])
    assert caught.value == errors.DUPLICATE_KEY
    with pytest.raises(errors.LimitError, match="max_txn_ops"):
        await store.put_many((str(number), "") for number in range(129))
    with pytest.raises(errors.LimitError, match="max_request_bytes"):
        await store.put("large", bytes(1_600_000))
    assert store.revision == revision + 1


async def test_replace_detects_changes(store: AsyncStore) -> None:
    """``replace`` fails if the key has changed, or exists when it should not."""
    created = await store.replace("a", "1", if_revision=0)
    assert created is not None
    assert await store.replace("a", "x", if_revision=0) is None
    assert await store.replace("a", "2", if_revision=created.revision) is not None
    assert await store.replace("a", "x", if_revision=created.revision) is None
    assert get_value(await store.get("a")) == b"2"


async def test_transactions_run_one_branch(store: AsyncStore) -> None:
    """Results come back in operation order, and transactions can be nested."""
    inner: revstore.Txn = revstore.Txn(success=[Put("b", "2")])
    steps: list[revstore.Operation] = [Put("a", "1"), Get("a"), inner]
    result = await store.txn([Compare.version("a", "=", 0)], steps, [Get("a")])
    assert result.succeeded
    put, range_result, nested = result.results
    assert put == revstore.PutResult(result.revision)
    assert isinstance(range_result, revstore.RangeResult)
    assert range_result.kvs[0].value == b"1"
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
        invalid = Compare(compare.key, opposite, compare.field, compare.operand)
        assert not (await store.txn([*compares, invalid])).succeeded
    with pytest.raises(UsageError, match="unknown operator"):
        Compare.version("a", "==", 0)
    with pytest.raises(UsageError, match="not an operation"):
        await store.txn(success=["put"])  # type: ignore[list-item]


async def test_subclasses_of_bytes_count_as_bytes(store: AsyncStore) -> None:
    """Such a key in ``put_many`` once stopped an embedded store that had kernels."""

    class Label(bytes):
        def __bytes__(self):
            return b"not its content"

    await store.put_many({Label(b"a"): Label(b"1"), Label(b"b"): Label(b"2")})
    await store.put(Label(b"c"), Label(b"3"))
    pairs = [(pair.key, pair.value) async for pair in store.range(start=Label(b"a"))]
    assert pairs == [(b"a", b"1"), (b"b", b"2"), (b"c", b"3")]
    assert (await store.get(Label(b"b"))).value == b"2"


async def test_codec_may_reuse_its_buffer(store: AsyncStore) -> None:
    """Each result is copied at once, and one that is not a buffer is a CodecError."""

    class Reusing(Text):
        buffer = bytearray()

        def encode(self, value):
            if value is None:
                return None
            self.buffer[:] = value.encode()
            return self.buffer

    typed: Any = store.with_codec(Reusing())
    await typed.put_many({"a": "1", "b": "2"})
    await typed.put("c", "3")
    with pytest.raises(errors.CodecError, match="NoneType"):
        await typed.put_many({"d": None})
    assert [pair.value async for pair in typed.range()] == ["1", "2", "3"]


async def test_codecs_convert_all_values(store: AsyncStore) -> None:
    """The codec applies to every value, in both arguments and results."""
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
        assert [pair.value async for pair in typed.range(keys_only=True)] == [b""]
        is_new = Compare.value("k", "=", new)
        result = await typed.txn([is_new], [Put("k", old), Get("k")])
        assert result.results[1].kvs[0].value == old
        assert (await typed.delete("k", prev_kv=True)).prev[0].value == old
        history = [event.value async for event in typed.history("k", since=first)]
        assert history == [old, new, old, None]
        assert (await typed.to_arrow("k", since=first)).num_rows == 4
        for invalid in (typed.put("k", 7), typed.put_many({"k": 7})):
            with pytest.raises(errors.CodecError, match="cannot encode"):
                await invalid
        await store.put("k", b"\xff")
        with pytest.raises(errors.CodecError, match="b'k'"):
            await typed.get("k")
        await store.delete("k")
        await typed.sync()
    with pytest.raises(UsageError, match="pickle is not supported"):
        Pickle()
    with pytest.raises(UsageError, match=r"Text\(\)"):
        store.with_codec(Text)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match=r"no encode\(\) method"):
        store.with_codec(7)  # type: ignore[arg-type]


async def test_views_read_one_revision(store: AsyncStore) -> None:
    """``at`` returns a view that supports every read method."""
    await store.put("a", "1")
    revision = (await store.put_many({"a": "2", "b": "2"})).revision
    await store.delete("b")
    view = store.at(revision)
    assert get_value(await view.get("a")) == b"2"
    assert key_names([pair async for pair in view.range()]) == ("a", "b")
    assert await view.count() == 2
    assert (await view.to_arrow(since=revision)).num_rows == 2
    assert [e.revision async for e in view.history("b", since=revision)] == [revision]


async def test_compaction_discards_history(store: AsyncStore) -> None:
    """Reading compacted or future revisions raises specific, actionable errors."""
    old = (await store.put("a", "1")).revision
    await store.delete("a")
    newest = (await store.put("a", "2")).revision
    await store.compact(newest, physical=True)
    for call in (store.at(old).get, store.at(old).count):
        with pytest.raises(errors.CompactedError, match="newer revision"):
            await call("a")
    with pytest.raises(errors.CompactedError):
        await store.compact(old)
    with pytest.raises(errors.CompactedError):
        _ = [event async for event in store.history("a", since=old)]
    assert [event.value async for event in store.history("a")] == [b"2"]
    with pytest.raises(errors.FutureRevisionError, match="not reached"):
        await store.get("a", revision=newest + 1)
    async with store.watch("a", start_revision=old) as watcher:
        with pytest.raises(revstore.WatchCanceled) as caught:
            await watcher.next_event(WAIT_S)
    assert caught.value.compact_revision == caught.value.next_revision == newest
    await store.put("unrelated", "")
    await store.compact()
    await store.compact()
    with pytest.raises(errors.CompactedError):
        await store.get("unrelated", revision=newest)


async def test_history_includes_all_events(store: AsyncStore) -> None:
    """Events come in order and include deletes, which have a null value in tables."""
    first = (await store.put("a", "1")).revision
    await store.put("b", "x")
    await store.delete("a")
    await store.put("a", "2")
    await store.put("b", "y")
    history = [event async for event in store.history("a", since=first)]
    assert [e.type for e in history] == [EventType.PUT, EventType.DELETE, EventType.PUT]
    assert [e.value for e in history] == [b"1", None, b"2"]
    later = [event.revision async for event in store.history(since=first + 3)]
    assert later == [first + 3, first + 4]
    table = await store.to_arrow("a", since=first)
    assert table.column("value").to_pylist() == [b"1", None, b"2"]
    assert table.column("type").to_pylist() == ["put", "delete", "put"]


async def test_watches_deliver_historical_and_live_events(store: AsyncStore) -> None:
    """Each event is delivered once, with the previous pair on request."""
    first = (await store.put("a", "1")).revision
    async with store.watch(prefix="", start_revision=first, prev_kv=True) as watcher:
        await store.delete("a")
        put, deleted = await next_events(watcher, 2)
        assert (put.type, put.key, put.revision) == (EventType.PUT, b"a", first)
        assert (deleted.type, deleted.revision) == (EventType.DELETE, first + 1)
        assert get_value(deleted.prev) == b"1"
        assert await watcher.next_event(0.0) is None
        reader = asyncio.create_task(watcher.next_event(WAIT_S))
        await store.put("b", "2")
        assert get_value(await reader) == b"2"
    assert await watcher.next_event() is None
    async with store.watch("a", puts=False) as deletes, store.watch("a") as polled:
        await store.put("a", "1")
        await store.delete("a")
        assert (await next_events(deletes, 1))[0].type is EventType.DELETE
        polls = [await polled.next_event(0.0) for _ in range(1000)]
        assert {event.key for event in polls if event} == {b"a"}


async def test_watches_resume_after_any_event(store: AsyncStore) -> None:
    """A watch can resume after any event, even between events in one transaction."""
    first = (await store.put_many({"a": "1", "b": "1", "c": "1"})).revision
    await store.put("b", "2")
    await store.delete(prefix="")
    await store.put("d", "3")
    everything = [event.position async for event in store.history(since=first)]
    assert len(everything) == 3 + 1 + 3 + 1
    for consumed in range(len(everything) + 1):
        async with store.watch(start_revision=first) as watcher:
            await next_events(watcher, consumed)
            after = watcher.position
            last = everything[consumed - 1] if consumed else Position(first - 1)
            assert after in (last, Position(after.revision))
            assert watcher.revision == after.revision - bool(after.key)
        async with store.watch(after=Position.parse(str(after))) as watcher:
            assert watcher.position == after
            remaining = await next_events(watcher, len(everything) - consumed)
            assert [event.position for event in remaining] == everything[consumed:]
            assert await watcher.next_event(0.0) is None
    with pytest.raises(UsageError, match="not both"):
        store.watch(after=after, start_revision=1)
    with pytest.raises(UsageError, match=r"Position\.parse"):
        store.watch(after=tuple(after))  # type: ignore[arg-type]


async def test_batches_are_complete_revisions(store: AsyncStore) -> None:
    """A batch without events is a progress notification."""
    async with store.watch() as watcher:
        # A position saved right away must not point to the start of the history.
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


async def test_leases_delete_their_keys(store: AsyncStore) -> None:
    """Revoking a lease, or leaving its ``with`` block, deletes its keys."""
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
    for call in (lease.revoke(), store.revoke(lease), store.put("a", "1", lease=lease)):
        with pytest.raises(errors.LeaseNotFoundError, match="grant a new one"):
            await call
    async with await store.lease(60, lease_id=777):
        with pytest.raises(errors.ApiError, match="omit lease_id"):
            await store.lease(60, lease_id=777)


async def test_background_renewal(store: AsyncStore) -> None:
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


async def test_stores_support_concurrent_calls(store: AsyncStore) -> None:
    """Concurrent puts get distinct revisions, and a watcher sees them in order."""
    async with store.watch(prefix="k") as watcher:
        async with asyncio.TaskGroup() as group:
            reader = group.create_task(next_events(watcher, 50))
            puts = [group.create_task(store.put(f"k{n}", "")) for n in range(50)]
        revisions = sorted(put.result().revision for put in puts)
        assert revisions == list(range(revisions[0], revisions[0] + 50))
        assert [event.revision for event in reader.result()] == revisions


async def test_invalid_numbers_are_rejected(store: Any) -> None:
    """Invalid revisions, limits, ids and timeouts raise UsageError up front."""
    lease = await store.lease(60, keep=True)
    async with store.watch() as watcher:
        lock, queue = (make_recipe(name, store, "x") for name in ("Lock", "Queue"))
        non_negative: list[tuple[str, Callable[[Any], Any]]] = [
            ("revision", lambda n: store.get("a", revision=n)),
            ("revision", lambda n: store.range(revision=n)),
            ("revision", lambda n: store.count(revision=n)),
            ("revision", lambda n: store.hash_kv(n)),
            ("revision", lambda n: store.txn(success=[Get("a", revision=n)])),
            ("limit", lambda n: store.txn(success=[Get("a", limit=n)])),
            ("limit", lambda n: store.range(limit=n)),
            ("since", lambda n: store.history(since=n)),
            ("since", lambda n: store.to_arrow(since=n)),
            ("start_revision", lambda n: store.watch(start_revision=n)),
            ("revision", lambda n: store.watch(after=Position(n, b"a"))),
            ("mod_revision", lambda n: store.replace("a", "", if_revision=n)),
            ("version", lambda n: store.txn([Compare.version("a", "=", n)])),
            ("create_revision", lambda n: store.txn([Compare.create("a", "=", n)])),
            ("lease", lambda n: store.txn([Compare.lease("a", "=", n)])),
            ("lease", lambda n: store.put("a", "", lease=n)),
            ("lease", lambda n: store.txn(success=[Put("a", "", lease=n)])),
            ("lease", lambda n: store.revoke(n)),
            ("lease", lambda n: store.keep_alive(n)),
            ("lease", lambda n: store.time_to_live(n)),
            ("lease_id", lambda n: store.lease(60, lease_id=n)),
        ]
        positive: list[tuple[str, Callable[[Any], Any]]] = [
            ("revision", lambda n: store.at(n)),
            ("revision", lambda n: store.compact(n)),
            ("ttl_s", lambda n: store.lease(n)),
            *(
                ("ttl_s", lambda n, name=name: make_recipe(name, store, "x", ttl_s=n))
                for name in ("Lock", "Election", "Queue")
            ),
        ]
        timeouts: list[tuple[str, Callable[[Any], Any]]] = [
            ("timeout_s", watcher.next_event),
            ("timeout_s", watcher.next_batch),
            ("timeout_s", lease.wait_lost),
            ("timeout_s", lock.acquire),
            ("timeout_s", queue.take),
            ("timeout_s", lambda n: anext(queue.jobs(n))),
        ]
        for calls, invalid in (
            (non_negative, (-1, 1.5, "7", 1 << 63)),
            (positive, (0, -1, 1.5, "7", 1 << 63)),
            (timeouts, (-1, math.nan, "7")),
        ):
            for name, call in calls:
                for number in invalid:
                    with pytest.raises(UsageError, match=f"^{name} must be"):
                        await await_if_needed(call(number))
    assert await store.count() == 0
    await lease.revoke()


async def await_if_needed(result: Any) -> None:
    if inspect.isawaitable(result):
        await result


async def test_closed_stores_reject_calls(open_store: Open) -> None:
    """Calls and waiting watchers raise errors; closing again has no effect."""
    store = await open_store()
    revision = (await store.put("a", "1")).revision
    watcher = await store.watch("never").started()
    reader = asyncio.create_task(watcher.next_event(20.0))
    await asyncio.sleep(0.05)
    await store.close()
    await store.close()
    with pytest.raises(revstore.WatchCanceled, match="closed") as caught:
        await reader
    assert caught.value.next_revision > revision
    for call in (store.get, store.count, store.delete, store.to_arrow):
        with pytest.raises(Unavailable, match="closed"):
            await call("a")
    with pytest.raises(Unavailable, match="closed"):
        store.watch("a")


async def test_invalid_codec_is_rejected(open_store: Open) -> None:
    """After the error, the store can be opened with a valid codec."""
    with pytest.raises(UsageError, match=r"Text\(\)"):
        await open_store(codec=Text)
    async with await open_store(codec=Text()) as store:
        assert await store.get("none") is None


@pytest.mark.parametrize("url", ["http://db1:2379", "tcp://[::1]:1", "db1:2379"])
def test_open_rejects_urls(url: str) -> None:
    """``open`` suggests ``connect`` and does not create a directory."""
    with pytest.raises(UsageError, match=r"revstore\.connect"):
        revstore.open(url)
    assert not Path(url).exists()


@pytest.mark.parametrize("key", [b"", b"user/1", b"\x00:\xff%41 \n", "\u00e9".encode()])
def test_positions_round_trip_as_text(key: bytes) -> None:
    """Positions with any key can be converted to text and back."""
    position = revstore.Position(17, key)
    assert revstore.Position.parse(str(position)) == position
    assert f"{position}".isascii()
    for invalid in ("", "17", "a:b", "-1:k"):
        with pytest.raises(UsageError, match="invalid position"):
            revstore.Position.parse(invalid)


def test_rows_repr() -> None:
    """``repr`` shows the first rows without consuming them."""
    with revstore.open(":memory:", codec=Text()) as store:
        store.put_many(dict.fromkeys("abcd", "v"))
        rows = store.range()
        assert "key=b'c'" in repr(rows)
        assert "...]" in repr(rows)
        assert len(list(rows)) == 4
        assert "delete" not in repr(store.history("a"))


async def test_backup_and_restore(store: AsyncStore, tmp_path: Path) -> None:
    """A backup of any store can be restored to a directory."""
    await store.put("saved", "1")
    assert await store.backup(tmp_path / "file") == (tmp_path / "file").stat().st_size
    revision = (await store.hash_kv()).revision
    revstore.restore(tmp_path / "file", tmp_path / "restored")
    with revstore.open(tmp_path / "restored") as restored:
        assert get_value(restored.get("saved")) == b"1"
        assert restored.hash_kv(revision).revision == revision


def test_invalid_settings_are_rejected(tmp_path: Path) -> None:
    """``open`` and ``connect`` check all numeric options before creating anything."""
    numbers = {name for name, kind in setting_types().items() if "Meta" in repr(kind)}
    assert len(numbers) > 15
    for name in {"timeout_s", *numbers}:
        for invalid in (-1, math.nan, "7"):
            options: dict[str, Any] = {name: invalid}
            with pytest.raises(UsageError, match=name):
                revstore.open(tmp_path / "data", **options)
    with pytest.raises(UsageError, match=r"no read-only mode.*shared=True"):
        revstore.open(tmp_path / "data", read_only=True)
    assert not any(tmp_path.iterdir())
    with pytest.raises(UsageError, match=r"^timeout_s must be"):
        revstore.connect("http://127.0.0.1:1", timeout_s=-1)
    with pytest.raises(UsageError, match=r"^connect_timeout_s must be"):
        revstore.connect("http://127.0.0.1:1", connect_timeout_s=-1)


async def test_a_transaction_is_true_if_it_has_succeeded(store):
    """That also holds for a nested one, and for one without results."""
    for version, expected in ((0, True), (1, False)):
        compare = [Compare.version("absent", "=", version)]
        assert bool(await store.txn(compare)) is expected
        assert bool((await store.txn([], [Txn(compare)])).results[0]) is expected


def test_first_mistakes_lead_to_the_fix(revstore_store):
    """Operations stand where conditions belong, or a type where its codec does."""
    for arguments in ([[Put("a", "")]], [[], [Txn([Put("a", "")])]]):
        with pytest.raises(UsageError, match="success="):
            revstore_store.txn(*arguments)
    for codec, advice in ((dict, r"Json\(dict\)"), (Text, r"Text\(\)")):
        with pytest.raises(UsageError, match=advice):
            revstore_store.with_codec(codec)
