"""A watcher's position before its first event, and beyond the store's revision."""

import pytest

import revstore
from revstore import Position
from revstore.errors import UsageError
from revstore_library.client.connection import AsyncClusterConnection


async def test_a_new_watcher_is_at_its_start(store):
    """Later writes and ``close`` do not change that. An asyncio client must wait."""
    start = (await store.put("k", "old")).revision
    watcher = store.watch("k")
    if isinstance(getattr(store, "inner", store)._connection, AsyncClusterConnection):
        with pytest.raises(UsageError, match="not started"):
            assert watcher.position
        await watcher.started()
    await store.put("k", "new")
    watcher.close()
    assert (watcher.revision, watcher.position) == (start, Position(start))
    async with store.watch("k", after=watcher.position) as resumed:
        assert (await resumed.next_event()).value == b"new"


async def test_a_position_that_the_store_lacks_cancels_the_watch(store):
    """It was saved before a restore. A start revision may lie in the future."""
    revision = (await store.put("k", "")).revision
    async with (
        store.watch("k", start_revision=revision + 2) as future,
        store.watch("k", after=Position(revision)) as current,
    ):
        for position in (Position(revision + 1), Position(revision + 1, b"k")):
            watcher = store.watch("k", after=position)
            with pytest.raises(revstore.WatchCanceled, match="gone back") as caught:
                await watcher.next_event()
            assert caught.value.compact_revision == revision
        await store.put("k", "1")
        await store.put("k", "2")
        assert (await current.next_event()).value == b"1"
        assert (await future.next_event()).value == b"2"
