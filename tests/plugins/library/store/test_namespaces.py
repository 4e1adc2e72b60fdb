"""Namespaces, in every kind of store."""

import asyncio
import pickle

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import revstore
from revstore import Compare, Delete, Get, Put, Txn
from revstore.codecs import Json, Text
from revstore.errors import ApiError, CodecError, UsageError
from revstore_library.store.sync.connection import Connection
from revstore_library.store.sync.namespace import NamespaceConnection
from tests.plugins.library.store.stores import make_recipe

WAIT_S = 20.0

keys = st.lists(st.sampled_from([b"\x00", b"a", b"\xff"]), min_size=1, max_size=2).map(
    b"".join
)
selections = st.one_of(
    st.fixed_dictionaries({"key": keys}),
    st.fixed_dictionaries({"prefix": keys | st.just(b"")}),
    st.fixed_dictionaries({"start": keys}, optional={"end": st.just(b"a\xff")}),
)
conditions = st.lists(
    st.builds(Compare.version, keys, st.just("="), st.integers(0, 1)), max_size=1
)
operations = st.recursive(
    st.one_of(
        keys.map(lambda key: Put(key, key, prev_kv=True)),
        selections.map(lambda selection: Get(**selection)),
        selections.map(lambda selection: Delete(**selection, prev_kv=True)),
    ),
    lambda inner: st.builds(
        Txn, conditions, st.lists(inner, max_size=2), st.lists(inner, max_size=1)
    ),
    max_leaves=3,
)


def observe(store, steps):
    """Return all that a program sees of these steps."""
    seen = []
    with store.watch(prev_kv=True) as watcher:
        for key, selection, operation in steps:
            seen += [store.put(key, "1", prev_kv=True), store.put_many({key * 2: "2"})]
            try:
                seen.append(store.txn(success=[operation]))
            except ApiError as error:  # Two operations change one key.
                seen.append(error.message)
            seen += [store.get(key), store.get_many([key, "a"])]
            seen += [list(store.range(**selection)), store.count(**selection)]
            seen += [list(store.range(after=key, reverse=True))]
        seen.append(store.delete(**selection, prev_kv=True))
        last = store.put("end", "").revision
        while watcher.revision < last:
            seen.append(watcher.next_event(WAIT_S))
    return [*seen, list(store.history(since=3))]


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(
    parts=st.lists(keys, min_size=1, max_size=2),
    steps=st.lists(st.tuples(keys, selections, operations), min_size=1, max_size=5),
)
def test_a_namespace_is_like_a_store_of_its_own(parts, steps):
    """It has the same results, and neither sees nor changes the keys around it."""
    prefix = b"".join(parts)
    around = {prefix, prefix[:-1], revstore.prefix_end(prefix), b"\x00", b"\xff" * 9}
    outside = [key for key in around if key == prefix or not key.startswith(prefix)]
    neighbors = dict.fromkeys(sorted(filter(None, outside)), b"neighbor")
    with revstore.open(":memory:") as store, revstore.open(":memory:") as model:
        store.put_many(neighbors)
        model.txn(success=[Put("gone", "")])
        model.delete("gone")
        store.put_many(neighbors)
        before = store.get_many(neighbors)
        namespace = store
        for part in parts:
            namespace = namespace.namespace(part)
        expected = observe(model, steps)
        del expected[-1][0]  # The deletion of "gone".
        assert observe(namespace, steps) == expected
        assert store.get_many(neighbors) == before
        assert store.get(prefix + b"end") is not None


def test_every_member_of_a_connection_is_translated():
    """An inherited default would silently replace the store's own behavior."""
    members = {name for name in vars(Connection) if not name.startswith("_")}
    assert members - set(vars(NamespaceConnection)) == {"prefix"}


async def test_keys_and_codecs(store):
    """A namespace keeps its parent's codec unless it gets one, and ``plain`` stays in it."""
    numbers = store.namespace("app/", Json(int))
    await numbers.namespace("a/").put("n", 1, ttl_s=60)
    await numbers.namespace("b/", Text()).put("t", "text")
    await numbers.txn(success=[Put("c", 3, ttl_s=60)])
    assert [(pair.key, pair.value) async for pair in store.range()] == [
        (b"app/a/n", b"1"),
        (b"app/b/t", b"text"),
        (b"app/c", b"3"),
    ]
    assert (await numbers.plain.get("b/t")).value == b"text"
    with pytest.raises(CodecError) as caught:
        await numbers.get("b/t")
    assert caught.value.key == b"b/t"
    with pytest.raises(UsageError, match="empty"):
        await numbers.put("", 1)
    with pytest.raises((UsageError, ApiError), match="key"):
        await numbers.put_many({"": 1})
    with pytest.raises(UsageError, match="prefix must be"):
        store.namespace(7)
    assert await store.namespace("").count() == 3


async def test_leases_belong_to_the_whole_store(store):
    """A namespace lists only its own keys of one, but spares the others' deadline."""
    one, other = store.namespace("one/"), store.namespace("other/")
    await store.put_many({"one/a": "", "other/b": ""}, ttl_s=60)
    deadline = (await one.get("a")).lease
    assert (await other.time_to_live(deadline, keys=True)).keys == (b"b",)
    with pytest.raises(UsageError, match="2 keys"):
        await one.revoke(deadline)


async def test_recipes(store):
    """Equal names in two namespaces are independent."""
    one, other = store.namespace("one/"), store.namespace("other/", Json(int))
    assert await make_recipe("Counter", one, "hits").add(2) == 2
    assert await make_recipe("Counter", other, "hits").add() == 1
    async with make_recipe("Lock", one, "lock"):
        assert not await make_recipe("Lock", one, "lock").acquire(0)
        async with make_recipe("Lock", other, "lock"):
            assert await store.count(prefix="other/lock/") == 1
    await make_recipe("Queue", other, "jobs").put(7)
    assert await make_recipe("Queue", one, "jobs").take(timeout_s=0) is None
    async with await make_recipe("Queue", other, "jobs").take() as job:
        assert job.value == 7
        assert await one.txn([job.holds], [Put("result", "7")])
    assert await make_recipe("Queue", other, "jobs").count() == 0


@pytest.mark.parametrize("prefix", ["", "locks/"])
async def test_a_lock_guards_writes_in_any_namespace(store, prefix):
    """Its condition stays with its key, also in a nested transaction."""
    places = [store, store.namespace("locks/"), store.namespace("data/")]
    async with make_recipe("Lock", store.namespace(prefix), "lock") as lock:
        holds = lock.holds
        for place in places:
            result = await place.txn([holds], [Get("a"), Txn([holds], [Put("a", "")])])
            assert result.results[1].succeeded
    for place in places:
        assert not await place.txn([holds], [Put("a", "")])


@pytest.mark.slow
@pytest.mark.sample("embedded-sync", "http-asyncio")
async def test_a_lock_notices_its_key(store):
    """The renewer checks the key under the prefix, which it would not find without."""
    namespace = store.namespace("app/")
    lease = await namespace.lease(60, keep=True)
    await namespace.put("claim", "", lease=lease.id)
    lease = getattr(lease, "inner", lease)
    lease._guard(b"claim")
    await store.put("claim", "", lease=lease.id)
    await namespace.delete("claim")
    async with asyncio.timeout(WAIT_S):
        while not lease.lost:
            await store.get("claim")


def test_pickle(server_urls):
    """A process pool's worker gets the namespace with its client."""
    with revstore.connect(server_urls["http"]) as client:
        with pickle.loads(pickle.dumps(client.namespace("p/", Json(int)))) as copy:
            copy.put("n", 1)
        assert client.get("p/n").value == b"1"
