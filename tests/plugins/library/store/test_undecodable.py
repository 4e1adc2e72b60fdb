"""A stored value that the codec cannot decode is reported, and blocks nothing."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

import revstore
from revstore import Get, Put
from revstore.codecs import Json
from revstore.errors import CodecError
from revstore_library.store.conversion import CodecConverter
from revstore_library.store.values import EventType, KeyValue, WatchBatch, WatchEvent
from revstore_library.store.watch_cursor import WatchCursor

WAIT_S = 20


async def read_all(rows):
    """Return each row's value, or the key and revision of its error."""
    seen = []
    while True:
        try:
            async for row in rows:
                seen.append(row.value)  # noqa: PERF401 - an error must keep the earlier rows
        except CodecError as error:
            assert_is_named(error)
            seen.append((error.key, error.revision))
        else:
            return seen


def assert_is_named(error):
    assert f"{error.key!r} at revision {error.revision}" in f"{error}"


async def test_ranges_and_histories_go_on(store):
    """The bad values are first, last, adjacent, and on both sides of a page's end."""
    bad = {0, 5, 6, 63, 64, 69}
    values = {f"{n:02}": "?" if n in bad else f"{n}" for n in range(70)}
    revision = (await store.put_many(values)).revision
    expected = [(b"%02d" % n, revision) if n in bad else n for n in range(70)]
    typed = store.with_codec(Json(int))
    assert await read_all(typed.range()) == expected
    assert await read_all(typed.range(reverse=True)) == expected[::-1]
    assert await read_all(typed.history(since=revision)) == expected


async def test_watches_go_on(store):
    """The event that repairs a value arrives too, without the bad ``prev``."""
    typed = store.with_codec(Json(int))
    async with typed.watch(prefix="", prev_kv=True) as watcher:
        revision = (await store.put("a", "?")).revision
        await typed.put("a", 1)
        await typed.put("b", 2)
        positions = []
        for _ in range(2):
            with pytest.raises(CodecError) as caught:
                await watcher.next_event(WAIT_S)
            assert (caught.value.key, caught.value.revision) == (b"a", revision)
            positions.append(watcher.position)
        repair = await watcher.next_event(WAIT_S)
        assert (repair.value, repair.prev) == (1, None)
        assert (await watcher.next_event(WAIT_S)).value == 2
    for value, position in enumerate(positions, 1):
        async with typed.watch(prefix="", after=position) as resumed:
            assert (await resumed.next_event(WAIT_S)).value == value


@given(
    flaws=st.lists(st.sampled_from(["none", "value", "prev"]), max_size=8),
    batch_size=st.sampled_from([2, 4, 8]),
    data=st.data(),
)
def test_each_event_is_delivered_or_reported_once(flaws, batch_size, data):
    """That holds for any mix of single events and batches. Revisions have two events."""
    events, expected = [], []
    for index, flaw in enumerate(flaws):
        key, revision = b"%d" % index, 2 + index // 2
        pair = KeyValue(key, b"?" if flaw == "value" else b"1", 1, revision, 2)
        prev = KeyValue(key, b"?" if flaw == "prev" else b"0", 1, 1, 1)
        events.append(WatchEvent(EventType.PUT, pair, prev))
        expected += [("error", key)] * (flaw != "none") + [key] * (flaw != "value")
    parts = [events[i : i + batch_size] for i in range(0, len(events), batch_size)]
    cursor = WatchCursor(2, None, CodecConverter(Json(int)))
    cursor.add([WatchBatch(part[-1].revision, tuple(part)) for part in parts])
    seen = []
    while cursor.has_next():
        try:
            if data.draw(st.booleans()):
                seen.append(cursor.next().key)
                continue
            batch = cursor.next_batch()
        except CodecError as error:
            seen.append(("error", error.key))
            continue
        seen += [event.key for event in batch.events]
        due = [event.key for event in events if event.revision <= batch.revision]
        assert all(key in seen or ("error", key) in seen for key in due)
    assert seen == expected


def test_a_write_that_returns_a_bad_value_says_that_it_has_run(revstore_store):
    """Its error has the result, which may hold the only copy of a deleted value."""
    typed = revstore_store.with_codec(Json(int))
    for write in (
        partial(typed.put, "a", 1, prev_kv=True),
        partial(typed.delete, "a", prev_kv=True),
        partial(typed.txn, [], [Get("a"), Put("b", 1)]),
    ):
        revision = revstore_store.put("a", "?").revision
        with pytest.raises(CodecError, match="took effect") as caught:
            write()
        assert (caught.value.key, caught.value.revision) == (b"a", revision)
        assert caught.value.result.revision == revision + 1
        assert "b'?'" in repr(caught.value.result)


def test_rows_can_be_shown():
    """A notebook calls ``repr``, which must neither raise nor consume them."""
    with revstore.open(":memory:", codec=Json(int)) as store:
        store.plain.put_many({"a": "1", "b": "?"})
        rows = store.range()
        assert "value=1," in repr(rows)
        assert "value=b'?'" in repr(rows)
        assert next(rows).value == 1
