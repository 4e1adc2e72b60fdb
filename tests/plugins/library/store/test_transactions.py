"""``transact`` and ``update``."""

import asyncio
from contextlib import suppress
from itertools import count, product

import pytest

import revstore
from revstore import Compare, errors
from revstore.codecs import Json, Text
from revstore.errors import ConflictError, GuardFailedError, OutcomeUnknown, UsageError
from tests.plugins.library.store.stores import as_function, make_recipe, unwrapped

some_stores = pytest.mark.sample("*embedded-sync*", "*etcd-asyncio*")


def transact(store, function, **options):
    return store.transact(as_function(store, function), **options)


async def contents(store):
    return {pair.key: pair.value async for pair in store.range()}


def history(store, key):
    return [event.value for event in store.history(key)]


async def test_views_commit_together(store):
    """One revision has the writes to several namespaces, each with its own codec."""
    numbers = store.namespace("n/", Json(int))
    words = store.namespace("w/", Text())
    before = (await store.put_many({"n/a": "1", "n/b": "2", "x": "gone"})).revision

    async def change(tx):
        total = sum((await tx.range(prefix="")).values())
        tx.put("c", total)
        tx.delete("a")
        tx.on(unwrapped(words)).put("c", "three")
        tx.on(unwrapped(store)).delete("x")
        own = await tx.get("a", "none"), await tx.on(unwrapped(store)).get("n/c")
        return own, await tx.range(start="a")

    assert await transact(numbers, change) == (("none", b"3"), {b"b": 2, b"c": 3})
    assert await contents(store) == {b"n/b": b"2", b"n/c": b"3", b"w/c": b"three"}
    assert (await store.put("next", "")).revision == before + 2


READS = {
    "key": lambda tx: tx.get("k/1"),
    "absent": lambda tx: tx.get("k/2"),
    "range": lambda tx: tx.range(prefix="k/"),
    "empty range": lambda tx: tx.range(start="k/2", end="k/3"),
}
CHANGES = {
    "overwrite": lambda store: store.put("k/1", "new"),
    "delete": lambda store: store.delete("k/1"),
    "create": lambda store: store.put("k/2", "new"),
    "elsewhere": lambda store: store.put("l", "new"),
}


@some_stores
async def test_each_change_to_each_read(store):
    """The function runs again exactly if its read would now give another result."""
    for read, change in product(READS.values(), CHANGES.values()):
        await store.delete(prefix="")
        await store.put("k/1", "old")
        seen = []

        async def copy(tx, read=read, change=change, seen=seen):
            seen.append(await read(tx))
            if len(seen) == 1:
                await change(store)
            tx.put("copy", repr(seen[-1]))

        await transact(store, copy)
        now = await transact(store, lambda tx, read=read: read(tx))
        assert seen == ([now] if seen[0] == now else [seen[0], now])
        assert (await store.get("copy")).value == repr(now).encode()


@some_stores
@pytest.mark.parametrize("compacts", [False, True])
async def test_reads_see_one_revision(store, compacts):
    """Not even a function that catches every error acts on a state that never was."""
    await store.put_many({"a": "0", "b": "0"})
    runs = count()

    async def read(tx):
        first, second = await tx.get("a"), None
        if next(runs) == 0:
            await store.put_many({"a": "1", "b": "1"})
            if compacts:
                await store.compact()
        with suppress(Exception):
            second = await tx.get("b")
        return first, second

    assert await transact(store, read) == ((b"1", b"1") if compacts else (b"0", b"0"))


async def test_concurrent_reads_see_one_revision(revstore_async_store, monkeypatch):
    """Two first reads, with a write between them, still agree."""
    store = revstore_async_store
    await store.put_many({"a": "0", "b": "0"})
    call, one_at_a_time, numbers = store._connection.call, asyncio.Lock(), count(1)

    async def call_and_write(request):
        async with one_at_a_time:
            result = await call(request)
            await store.put_many(dict.fromkeys("ab", str(next(numbers))))
            return result

    monkeypatch.setattr(store._connection, "call", call_and_write)
    both = await store.transact(lambda tx: asyncio.gather(tx.get("a"), tx.get("b")))
    assert both == [b"0", b"0"]


async def test_concurrent_updates(store):
    """No update is lost, also while the key is created."""
    numbers = store.with_codec(Json(int))
    updates = [numbers.update("n", lambda n: n + 1, default=0) for _ in range(6)]
    assert sorted(await asyncio.gather(*updates)) == [1, 2, 3, 4, 5, 6]


def test_update_keeps_what_it_does_not_change(revstore_store):
    """The deadline stays, and an equal value is not written."""
    store = revstore_store
    store.update("a", lambda old: old or "1", ttl_s=3600)
    lease = store.get("a").lease
    assert store.update("a", lambda old: old + b"2") == b"12"
    assert store.update("a", lambda old: old) == b"12"
    assert store.get("a").lease == lease != 0
    assert history(store, "a") == [b"1", b"12"]
    store.update("a", lambda old: old, ttl_s=7200)
    assert store.get("a").lease not in (0, lease)


def test_default_is_fresh_for_each_run(revstore_store):
    """A function that appends to its argument leaves no trace in the next run."""
    lists, runs = revstore_store.with_codec(Json(list[int])), count()

    def append(items):
        items.append(next(runs))
        if items == [0]:
            raise KeyError
        return items

    default = []
    with pytest.raises(KeyError):
        lists.update("a", append, default=default)
    assert lists.update("a", append, default=default) == [1]


def test_later_writes_replace_earlier_ones(revstore_store):
    """``keep_lease`` refers to the key as the transaction has left it."""
    store, lease = revstore_store, revstore_store.lease(3600)
    store.put("b", "", lease=lease)

    def write(tx):
        tx.put("a", "1", lease=lease)
        tx.put("a", "2", keep_lease=True)
        tx.delete("b")
        tx.put("b", "3", keep_lease=True)

    store.transact(write)
    assert [(p.value, p.lease) for p in store.range()] == [(b"2", lease.id), (b"3", 0)]


@some_stores
async def test_guards(store):
    """A lock guards any namespace, and a false guard is an error instead of a retry."""
    numbers = store.namespace("n/", Json(int))
    held = await make_recipe("Lock", store.namespace("locks/"), "a").take()
    assert await numbers.update("a", lambda _: 1, guard=held.holds) == 1
    guards = [held.holds, Compare.value("a", "=", 1)]
    assert await numbers.update("b", lambda _: 2, guard=guards) == 2
    await held.release()
    for function in (lambda old: old + 1, lambda old: old):
        with pytest.raises(GuardFailedError):
            await numbers.update("a", function, guard=guards)
    assert await contents(store) == {b"n/a": b"1", b"n/b": b"2"}


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("fate", ["dropped", "applied", "undone", "late", "overtaken"])
def test_lost_response(revstore_store, monkeypatch, exists, fate):
    """Whatever becomes of a commit, it applies at most once, and success is true."""
    store, runs, in_flight = revstore_store, [], []
    call = store._connection.call
    if exists:
        store.put("a", "")

    def lose_first_commit(request):
        if in_flight or not request.request.compare:
            return call(request)
        in_flight.append(request)
        monkeypatch.undo()
        if fate in ("applied", "undone"):
            call(request)
        if fate == "undone":
            store.put("a", "") if exists else store.delete("a")
        if fate == "overtaken":
            store.put("a", "other")
        raise OutcomeUnknown(errors.Code.UNAVAILABLE, "no response")

    monkeypatch.setattr(store._connection, "call", lose_first_commit)
    try:
        store.update("a", lambda old: runs.append(old) or old + b"x", default=b"")
    except OutcomeUnknown:
        is_settled = False
    else:
        is_settled = True
    if fate == "late":
        store.put("a", "") if exists else store.delete("a")
        call(in_flight[0])
    assert is_settled == (exists and fate in ("dropped", "late"))
    applied = sum(b"x" in (value or b"") for value in history(store, "a"))
    assert applied == (is_settled or fate in ("applied", "undone", "late"))
    assert len(runs) == 1


def test_failures_write_nothing(revstore_store):
    """An exception, endless conflicts and too many keys all leave the store as it is."""
    store = revstore_store
    store.put_many({f"k/{n}": "" for n in range(128)})

    def fail(tx):
        tx.put("out", "")
        raise KeyError

    def conflict(tx):
        tx.put("out", tx.get("k/0"))
        store.put("k/0", "")

    with pytest.raises(KeyError):
        store.transact(fail)
    with pytest.raises(ConflictError):
        store.transact(conflict, timeout_s=0)
    with pytest.raises(errors.LimitError, match="max_txn_ops"):
        store.transact(lambda tx: tx.put("out", str(tx.range(prefix="k/"))))
    assert store.transact(lambda tx: len(tx.range(prefix=""))) == 128


def test_mistakes(revstore_store, revstore_async_store):
    """Each would otherwise lose a write, or send it to the wrong place."""
    store = revstore_store
    escaped = store.transact(lambda tx: tx)

    async def coroutine(tx):
        tx.put("a", "")

    with revstore.open(":memory:") as other:
        mistakes = {
            "has ended": lambda: escaped.put("a", ""),
            "cannot await": lambda: store.transact(coroutine),
            "async def": lambda: asyncio.run(revstore_async_store.transact(id)),
            "plain function": lambda: store.update("a", coroutine),
            "pass a function": lambda: store.update("a", "1"),
            "not a view": lambda: store.transact(lambda tx: tx.on(other)),
            "not a Compare": lambda: store.transact(id, guard=True),
            "not NoneType": lambda: store.update("a", lambda old: None),
        }
        for message, mistake in mistakes.items():
            with pytest.raises(UsageError, match=message):
                mistake()
    assert store.count() == 0
