"""A range tells its revision, and goes on after a key."""

from itertools import product

import pytest

import revstore
import revstore.aio
from revstore.errors import UsageError

KEYS = [b"\x00", b"a", b"a\x00", b"a/1", b"a/2", b"b", b"\xff"]


@pytest.mark.parametrize("count", [0, 3, 300])
async def test_a_range_tells_its_revision(store, count):
    """It is the store's, not that of the newest pair, and later writes do not move it."""
    for start in range(0, count, 100):
        await store.put_many({f"k/{n}": "" for n in range(start, count)[:100]})
    await store.sync()
    revision = (await store.put("other", "")).revision
    for _ in range(2):  # An embedded store reads the second on the caller's thread.
        async with store.range(prefix="k/") as rows:
            assert rows.revision == revision
            revision = (await store.put("other", "")).revision
            assert len([pair async for pair in rows]) == count
            assert rows.revision == revision - 1
    for rows in store.range(revision=revision - 1), store.at(revision - 1).history("x"):
        async for _ in rows:
            pass
        assert rows.revision == revision - 1


async def test_the_revision_needs_a_read():
    """With asyncio, nothing has been read when ``range`` returns."""
    async with revstore.aio.open(":memory:") as store:
        with pytest.raises(UsageError, match="has not begun"):
            assert store.range().revision


@pytest.mark.parametrize("reverse", [False, True])
async def test_pages(store, reverse):
    """Together they have each key once, at one revision."""
    namespace = store.namespace("n/")
    await store.put_many({"m": "", "o": ""})
    revision = (await namespace.put_many(dict.fromkeys(KEYS, ""))).revision
    keys, after = [], None
    while page := [
        pair.key
        async for pair in namespace.range(
            after=after, limit=2, reverse=reverse, revision=revision
        )
    ]:
        keys += page
        after = page[-1]
        await namespace.delete(prefix="")
    assert keys == sorted(KEYS, reverse=reverse)


def test_after_any_key(revstore_store):
    """The key need not exist, or lie within the selection."""
    store = revstore_store
    store.put_many(dict.fromkeys(KEYS, ""))
    selections = [{}, {"prefix": "a"}, {"start": "a/"}, {"start": "a", "end": "b"}]
    for selection, after in product(selections, [*KEYS, b"a/", b"c"]):
        keys = [pair.key for pair in store.range(**selection)]
        later = store.range(**selection, after=after)
        assert [pair.key for pair in later] == [key for key in keys if key > after]
        earlier = store.range(**selection, after=after, reverse=True)
        assert [pair.key for pair in earlier] == [k for k in keys[::-1] if k < after]
    assert len(list(store.range(after="", reverse=True))) == len(KEYS)
    with pytest.raises(UsageError, match="single key"):
        store.range("a", after="a")
