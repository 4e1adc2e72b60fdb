"""Mirrors, in every kind of store."""

import asyncio
import gc
import threading
from contextlib import ExitStack

import pytest

import revstore
import revstore.aio
from revstore import Delete, Put
from revstore.codecs import Json, MsgPack
from revstore.errors import ApiError, ClosedError, CodecError, UsageError
from revstore_library.embedded import feeds
from tests.support.process import wait_for
from tests.support.programs import run_python
from tests.support.server import start_server
from tests.support.sharer import Sharer

WAIT_S = 30.0
FORK = """
import os, revstore
with revstore.open("data", shared=True) as store, store.mirror() as mirror:
    if not (pid := os.fork()):
        try:
            mirror.get("a")
        except revstore.errors.Unavailable as error:
            print(error, mirror.in_sync, flush=True)
        mirror.close()
        os._exit(0)
    os.waitpid(pid, 0)
    print(mirror.wait(store.put("a", "").revision), mirror.get("a").key)
"""


def values(pairs):
    return {pair.key.decode(): pair.value for pair in pairs}


def describe(changes):
    return [
        (
            change.key.decode(),
            change.old and change.old.value,
            change.new and change.new.value,
        )
        for change in changes
    ]


class Gate:
    """A codec that can hold up a mirror's thread, as a slow program would."""

    encode = staticmethod(str.encode)

    def __init__(self):
        self.is_reached = threading.Event()
        self.is_open = threading.Event()
        self.decoded = []

    def decode(self, data):
        self.decoded.append(data)
        if data == b"hold":
            self.is_reached.set()
            assert self.is_open.wait(WAIT_S)
        return data.decode()


async def test_a_mirror_follows_its_keys(store):
    """It starts filled, waits for any revision, and reports each difference."""
    numbers = store.namespace("app/", Json(int))
    await numbers.put_many({"k/a": 1, "k/b": 2, "other": 0})
    async with await numbers.mirror(prefix="k/", max_lag_s=WAIT_S) as mirror:
        first = mirror.snapshot()
        assert values(first) == {"k/a": 1, "k/b": 2}
        assert mirror.in_sync
        assert mirror.error is None
        changes = mirror.changes()
        present = [await anext(changes), await anext(changes)]
        assert describe(present) == [("k/a", None, 1), ("k/b", None, 2)]

        written = await numbers.txn(success=[Put("k/a", 3), Delete("k/b")])
        changed = [await anext(changes), await anext(changes)]
        assert describe(changed) == [("k/a", 1, 3), ("k/b", 2, None)]
        assert changed[1].revision == mirror.revision == written.revision
        assert mirror.get("k/a") == await numbers.get("k/a")
        assert mirror.get("k/b") is None
        assert values(first) == {"k/a": 1, "k/b": 2}

        second = mirror.snapshot()
        elsewhere = (await store.put("unrelated", "")).revision
        assert await mirror.wait(elsewhere, timeout_s=WAIT_S)
        assert not await mirror.wait(elsewhere + 1, timeout_s=0.01)
        assert await mirror.next_snapshot(second, 0) is None
        await numbers.put("k/c", 4)
        assert await mirror.wait(timeout_s=WAIT_S)
        assert values(mirror.snapshot().range(start="k/b")) == {"k/c": 4}
        later = [change async for change in mirror.changes(second, timeout_s=0)]
        assert describe(later) == [("k/c", None, 4)]


async def test_closing_ends_the_waits(store):
    """A closed mirror refuses reads, because it would go stale."""
    mirror = await store.mirror()
    reading = asyncio.ensure_future(anext(mirror.changes(), "ended"))
    waiting = asyncio.create_task(mirror.wait(1 << 62))
    assert await mirror.wait(timeout_s=WAIT_S)
    await mirror.close()
    await mirror.close()
    assert await reading == "ended"
    with pytest.raises(ClosedError):
        await waiting
    with pytest.raises(ClosedError):
        mirror.get("a")
    assert not mirror.in_sync


async def test_a_mirror_ends_with_its_store(open_store):
    """Its readers are not left waiting."""
    async with await open_store() as store:
        mirror = await store.mirror("absent")
    assert [change async for change in mirror.changes()] == []
    with pytest.raises(ClosedError):
        mirror.snapshot()
    await mirror.close()


def test_values_that_do_not_decode(revstore_store, caplog):
    """They hold up no other key, and look neither like a deletion nor like the old value."""
    store = revstore_store
    store.put_many({"a": "1", "b": "secret", "c": "3"})
    with store.with_codec(Json(int)).mirror() as mirror:
        first = mirror.snapshot()
        assert (values(first), list(first.errors)) == ({"a": 1, "c": 3}, [b"b"])
        mirror.wait(store.put_many({"a": "secret", "b": "2", "c": "4"}).revision)
        second = mirror.snapshot()
        assert (values(second), list(second.errors)) == ({"b": 2, "c": 4}, [b"a"])
        assert ("a" in second, "d" in second, len(second)) == (True, False, 2)
        with pytest.raises(CodecError) as caught:
            mirror.get("a")
        assert (caught.value.key, caught.value.revision) == (b"a", second.revision)
        assert describe(second.changes_since(first)) == [("b", None, 2), ("c", 3, 4)]
        bad, *_ = second.changes_since(first, errors=True)
        assert (bad.old.value, bad.new, bad.error.key) == (1, None, b"a")
        mirror.wait(store.delete("a").revision)
        assert describe(mirror.snapshot().changes_since(second)) == [("a", None, None)]
        assert not mirror.snapshot().errors
    assert "that of b'a'" in caplog.text
    assert "secret" not in caplog.text


def test_a_compaction_passes_the_mirror(revstore_store, monkeypatch):
    """It says that it is behind, lists again, and reports just what differs."""
    monkeypatch.setattr(feeds, "QUEUE_MAX", 1)
    gate = Gate()
    store = revstore_store.with_codec(gate)
    store.put_many(dict.fromkeys(["a", "b", "c", "z"], "old"))
    with store.mirror(max_lag_s=0.05) as mirror:
        first = mirror.snapshot()
        store.put("gate", "hold")
        assert gate.is_reached.wait(WAIT_S)
        for key in "a", "z", "gate":
            store.delete(key)
        store.put("b", "new")
        last = store.put("d", "new").revision
        store.compact()
        wait_for(lambda: not mirror.in_sync, "the mirror to be behind")
        assert mirror.lag_s > 0.05
        assert values(mirror.snapshot()) == values(first)
        listed_at = mirror._follower.listed_at
        gate.is_open.set()
        assert mirror.wait(last, timeout_s=WAIT_S)
        assert mirror._follower.listed_at > listed_at
        assert describe(mirror.snapshot().changes_since(first)) == [
            ("a", "old", None),
            ("b", "old", "new"),
            ("d", None, "new"),
            ("z", "old", None),
        ]
        wait_for(lambda: mirror.in_sync, "the mirror to catch up")
    assert gate.decoded.count(b"old") == 4


def test_half_a_transaction_is_never_shown(revstore_store):
    """A reader on another thread sees the state before it, until all of it is applied."""
    gate = Gate()
    store = revstore_store.with_codec(gate)
    with store.mirror() as mirror:
        revision = store.put_many({"a": "1", "b": "hold", "c": "3"}).revision
        assert gate.is_reached.wait(WAIT_S)
        assert (mirror.get("a"), mirror.revision) == (None, revision - 1)
        gate.is_open.set()
        assert mirror.wait(revision, timeout_s=WAIT_S)
        assert len(mirror.snapshot()) == 3


def test_a_slow_reader_gets_the_net_change(revstore_store):
    """Nothing queues up for it, and values are never compared."""
    store = revstore_store.with_codec(MsgPack(float))
    store.put_many({"nan": float("nan"), "busy": 0})
    with store.mirror() as mirror:
        changes = mirror.changes(mirror.snapshot(), timeout_s=0)
        for number in range(1, 20):
            store.put_many({"busy": number, "brief": 0})
        mirror.wait(store.delete("brief").revision)
        assert describe(changes) == [("busy", 0, 19)]


def test_writes_during_the_listing(revstore_store):
    """The mirror starts at the listing's revision, and misses none of them."""
    store = revstore_store
    for start in range(0, 300, 100):
        store.put_many({f"{number:03}": "" for number in range(start, start + 100)})
    deleted = []

    class Meddler:
        encode = bytes

        def decode(self, data):
            if not deleted:
                deleted.append(store.delete("299"))
            return data

    with store.with_codec(Meddler()).mirror() as mirror:
        assert mirror.wait(timeout_s=WAIT_S)
        assert list(mirror.snapshot()) == list(store.range())


def test_bad_arguments(revstore_store):
    """Each is refused at once."""
    for max_lag_s in (0, -1, None, "5", float("nan")):
        with pytest.raises(UsageError, match="max_lag_s"):
            revstore_store.mirror(max_lag_s=max_lag_s)
    with pytest.raises(UsageError, match="empty"):
        revstore_store.mirror(start="b", end="a")
    with revstore_store.mirror(max_lag_s=float("inf")) as mirror:
        with pytest.raises(UsageError, match="revision"):
            mirror.wait(0.5)
        with pytest.raises(UsageError, match="timeout_s"):
            mirror.wait(timeout_s=-1)
        with pytest.raises(UsageError, match="snapshot"):
            next(mirror.changes(7))


@pytest.mark.slow
def test_a_dropped_mirror_ends(revstore_store):
    """Its threads do not keep it alive."""
    threads = [w._thread for w in revstore_store.mirror(max_lag_s=0.1)._workers]
    gc.collect()
    wait_for(lambda: not any(thread.is_alive() for thread in threads), "their end")


async def test_no_task_is_left():
    """``async with`` takes the call directly, and its end stops the workers."""
    async with revstore.aio.open(":memory:") as store:
        before = asyncio.all_tasks()
        async with store.mirror() as mirror:
            assert await mirror.wait()
        assert asyncio.all_tasks() == before


def test_no_worker_outlives_the_store(revstore_store):
    """The lag's next check would be a minute later."""
    mirror = revstore_store.mirror(max_lag_s=3600)
    assert mirror.wait()
    revstore_store.close()
    for worker in mirror._workers:
        worker.join(WAIT_S)
        assert not worker._thread.is_alive()


@pytest.mark.slow
def test_a_forked_child_is_refused(tmp_path):
    """No thread updates its copy. Closing that leaves the parent's mirror alone."""
    output = run_python("-W", "ignore", "-c", FORK, cwd=tmp_path)
    assert "after the fork False\nTrue b'a'" in output


@pytest.mark.slow
def test_a_takeover(tmp_path):
    """An attached process's mirror goes on when that process becomes the owner."""
    with (
        Sharer(tmp_path / "data") as owner,
        revstore.open(tmp_path / "data", shared=True) as store,
        store.mirror() as mirror,
    ):
        assert mirror.wait(store.put("a", "1").revision, timeout_s=WAIT_S)
        owner.kill()
        wait_for(lambda: store.is_owner, "the takeover")
        store.put("b", "2")
        assert mirror.wait(timeout_s=WAIT_S)
        assert values(mirror.snapshot()) == {"a": b"1", "b": b"2"}


@pytest.mark.slow
def test_permissions(tmp_path):
    """Its prefix is all that a mirror needs, and it recovers from losing that."""
    with (
        start_server("memory", tmp_path / "data", bcrypt_cost=4) as server,
        ExitStack() as stack,
    ):

        def connect(user):
            client = revstore.connect(server.url, user=user, password="secret")
            return stack.enter_context(client)

        admin = stack.enter_context(revstore.connect(server.url)).auth
        for name in "root", "app":
            admin.add_user(name, "secret")
            admin.add_role(name)
            admin.grant_role(name, name)
        admin.grant_permission("app", "READ", prefix="app/")
        admin.enable()
        root, app = connect("root"), connect("app")
        with pytest.raises(ApiError, match="permission denied"):
            app.mirror()
        mirror = stack.enter_context(app.namespace("app/").mirror())
        assert mirror.wait(root.put("app/a", "1").revision, timeout_s=WAIT_S)
        root.auth.revoke_role("app", "app")
        root.put("app/b", "2")
        wait_for(lambda: mirror.error, "the refusal")
        assert not mirror.in_sync
        assert values(mirror.snapshot()) == {"a": b"1"}
        root.auth.grant_role("app", "app")
        assert mirror.wait(timeout_s=WAIT_S)
        assert (len(mirror.snapshot()), mirror.in_sync, mirror.error) == (2, True, None)
