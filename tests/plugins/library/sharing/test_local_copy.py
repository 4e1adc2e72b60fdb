"""An attached process repeats a read without the owner, for as long as that is right."""

import asyncio
import tracemalloc
from math import inf

import pytest

import revstore
from revstore import errors
from revstore.codecs import Json
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.services import LocalCall
from revstore_library.embedded.sharing import local_copy, stamps
from revstore_library.embedded.sharing.local_copy import UNKNOWN, LocalCopy
from revstore_library.embedded.sharing.service import OwnerService
from revstore_library.store import ttl_leases
from tests.plugins.library.sharing.opening import shared
from tests.support.process import wait_for
from tests.support.programs import run_python
from tests.support.sharer import Sharer

WRITES = {
    "put": lambda store, lease: store.put("key", "new"),
    "delete": lambda store, lease: store.delete("key"),
    "range": lambda store, lease: store.delete(prefix=""),
    "many": lambda store, lease: store.put_many({"a": "", "key": "", "z": ""}),
    "nested": lambda store, lease: store.txn(
        success=[revstore.Txn((), [revstore.Put("key", "nested")], ())]
    ),
    "revoke": lambda store, lease: store.revoke(lease),
}
FORK = """
import os, revstore
from revstore_library.embedded.sharing import local_copy

local_copy.TRUST_S = 1e9
with revstore.open("data", shared=True), revstore.open("data", shared=True) as store:
    store.put("key", "parent")
    store.get("key")
    if not os.fork():
        assert store.get("key").value == b"parent"
        store.put("key", "child")
        while store.get("key") is not store.get("key"):
            pass  # The child's own thread has yet to find the stamps.
        assert store.get("key").value == b"child"
        os._exit(0)
    assert os.wait()[1] == 0
    print(store.get("key").value.decode())
"""
GREEN_POLLING = """
from gevent import monkey
monkey.patch_all()
import gevent, revstore
from revstore_library.embedded.sharing import local_copy

local_copy.TRUST_S = 1e9
with revstore.open("data", shared=True), revstore.open("data", shared=True) as store:
    store.get("key")
    gevent.spawn_later(0.001, store.put, "key", "new")
    while store.get("key") is None:
        pass
"""


@pytest.fixture(autouse=True)
def endless_trust(monkeypatch):
    """No test may pass because the copy has aged."""
    monkeypatch.setattr(local_copy, "TRUST_S", inf)


@pytest.fixture
def owner(tmp_path):
    with shared(tmp_path) as store:
        yield store


@pytest.fixture
def store(owner, tmp_path):
    with shared(tmp_path) as store:
        yield store


def copied(store, key=b"key"):
    return store._connection.shell.local_copy.get(key)


def allocated_bytes():
    """Return the memory that this file and the copy have allocated, and not freed."""
    filters = [
        tracemalloc.Filter(True, name) for name in (__file__, local_copy.__file__)
    ]
    traces = tracemalloc.take_snapshot().filter_traces(filters).traces
    return sum(trace.size for trace in traces)


def test_copy_outlasts_other_writes_and_compaction(owner, store):
    """That includes the absence of a key."""
    owner.put("key", "old")
    pair = store.get("key")
    assert store.get("missing") is None
    owner.put("other", "")
    owner.sync()
    owner.put("other", "")
    owner.compact(physical=True)
    assert store.get("key") is pair
    assert copied(store, b"missing") is None
    owner.put("missing", "found")
    assert store.get("missing").value == b"found"


@pytest.mark.parametrize("write", WRITES)
def test_change_is_published_before_its_response(owner, store, monkeypatch, write):
    """The copy is examined on the owner's thread, just before that responds."""
    lease = owner.lease(600)
    owner.put("key", "old", lease=lease)
    assert store.get("key") is copied(store)
    seen = []
    reply = LocalCall.reply

    def examine_and_reply(call, message):
        seen.append(copied(store))
        reply(call, message)

    monkeypatch.setattr(LocalCall, "reply", examine_and_reply)
    WRITES[write](owner, lease)
    assert seen[-1] is UNKNOWN
    assert store.get("key") == owner.get("key")


def test_owner_shows_no_revision_before_its_stamps(owner, store, monkeypatch):
    """A process that heard of it could read an old pair, and then watch past the change."""
    old = owner.put("key", "old").revision
    seen = []
    find_slot = stamps.find_slot

    def examine_and_find(key):
        seen.append(owner.revision)
        return find_slot(key)

    monkeypatch.setattr(stamps, "find_slot", examine_and_find)
    assert owner.put("key", "new").revision == owner.revision
    assert seen == [old]


def test_write_during_a_read_outdates_its_answer(owner, store, monkeypatch):
    """The stamp is read before the owner is asked."""
    owner.put("key", "old")
    shell = store._connection.shell
    call_blocking = shell.call_blocking

    def call_and_write(call):
        response = call_blocking(call)
        owner.put("key", "new")
        return response

    monkeypatch.setattr(shell, "call_blocking", call_and_write)
    assert store.get("key").value == b"old"
    assert store.get("key").value == b"new"


@pytest.mark.slow
def test_huge_deletion_outdates_every_key(owner, store):
    """It has more changes than the owner looks at."""
    keys = [b"%05d" % number for number in range(stamps.SLOTS + 128)]
    for first in range(0, len(keys), 128):
        owner.put_many(dict.fromkeys(keys[first : first + 128], b""))
    assert all(map(store.get, keys[:128]))
    owner.delete(prefix="")
    assert not any(map(store.get, keys[:128]))


@pytest.mark.slow
def test_expired_key_is_gone(owner, store, monkeypatch):
    """A watch's event implies that the copy has been outdated."""
    owner.put("key", "", ttl_s=600)
    assert store.get("key") is copied(store)
    with store.watch("key") as watcher:
        later = ttl_leases.unix_time() + 3600
        monkeypatch.setattr(ttl_leases, "unix_time", lambda: later)
        watcher.next_event(60)
    assert store.get("key") is None


def test_caller_cannot_change_the_copy(store):
    """Only bytes are kept, and each read decodes them."""
    typed = store.with_codec(Json(list[int]))
    typed.put("key", [1])
    typed.get("key").value.append(2)
    assert copied(store).value == b"[1]"
    assert typed.get("key").value == [1]


def test_past_revisions_and_closed_stores_do_not_use_it(store):
    """The usual results and errors remain."""
    first = store.put("key", "old").revision
    store.put("key", "new")
    assert store.get("key") is copied(store)
    assert store.at(first).get("key").value == b"old"
    assert store.get("key", revision=first).value == b"old"
    store.close()
    with pytest.raises(errors.ClosedError):
        store.get("key")


@pytest.mark.parametrize("size", [0, 1000, local_copy.PAIR_BYTES_MAX])
def test_memory_is_bounded(owner, tmp_path, monkeypatch, size):
    """Small pairs count with their overhead, and a large one is not kept."""
    monkeypatch.setattr(local_copy, "COPY_BYTES_MAX", limit := 100_000)
    copy = LocalCopy(SharedFiles(tmp_path))
    copy.follow_owner(timeout_s=60)
    tracemalloc.start()
    try:
        for number in range(1 << 40, (1 << 40) + 1000):
            numbers = [number + offset for offset in range(4)]
            pair = revstore.KeyValue(b"%d" % number, bytes(size), *numbers)
            copy.keep(copy.ask(b"%d" % number), pair)
            assert (copy.get(pair.key) is pair) == (size < limit)
            if number % 100 == 0:
                assert allocated_bytes() <= 1.1 * limit + size
    finally:
        tracemalloc.stop()
        copy.close()


def test_read_waits_for_a_starting_watch(owner, tmp_path):
    """A change between the read and the watch's start would never be seen."""

    async def main():
        async with revstore.aio.open(tmp_path, shared=True) as store:
            assert await store.get("key") is copied(store)
            watcher = store.watch("key")
            assert copied(store) is UNKNOWN
            assert await store.get("key") is copied(store)
            owner.put("key", "new")
            async with watcher:
                assert (await watcher.next_event(60)).value == b"new"
            assert (await store.get("key")).value == b"new"

    asyncio.run(main())


def test_repeated_reads_give_other_tasks_a_turn(owner, tmp_path):
    """A loop of them would otherwise hold up every timer, and its own cancellation."""

    async def poll(store):
        for _ in range(1_000_000):
            await store.get("key")

    async def main():
        async with revstore.aio.open(tmp_path, shared=True) as store:
            assert await store.get("key") is copied(store)
            polling = asyncio.create_task(poll(store))
            await asyncio.sleep(0)
            polling.cancel()
            with pytest.raises(asyncio.CancelledError):
                await polling

    asyncio.run(main())


@pytest.mark.slow
def test_repeated_reads_give_other_greenlets_a_turn(tmp_path):
    """The loop waits for a write that only another greenlet makes."""
    run_python("-c", GREEN_POLLING, cwd=tmp_path, timeout=60)


@pytest.mark.slow
def test_child_has_a_copy_of_its_own(tmp_path):
    """The parent's goes on working."""
    assert run_python("-c", FORK, cwd=tmp_path).strip() == "child"


@pytest.mark.slow
def test_frozen_owner_is_noticed(tmp_path, monkeypatch):
    """It lets no key expire, so the copy must not stand in for it for long."""
    with Sharer(tmp_path) as owner, shared(tmp_path) as store:
        assert store.get("key") is copied(store)
        owner.freeze()
        monkeypatch.setattr(local_copy, "TRUST_S", 0.1)
        wait_for(lambda: copied(store) is UNKNOWN, "the end of the trust")
        owner.resume()


@pytest.mark.slow
@pytest.mark.parametrize("end", [Sharer.exit, Sharer.kill])
@pytest.mark.parametrize("is_shared", [True, False])
def test_successor_that_does_not_publish(tmp_path, monkeypatch, end, is_shared):
    """It leaves the stamps alone. The attached process has not looked yet."""
    with Sharer(tmp_path) as first, shared(tmp_path) as store:
        store.put("key", "old")
        assert store.get("key") is copied(store)
        shell = store._connection.shell
        shell._try_lock = lambda: False
        shell.local_copy.follow_owner = lambda *_: None
        monkeypatch.setattr(OwnerService, "_publish_stamps", lambda self: None)
        end(first)
        with revstore.open(tmp_path, shared=is_shared, timeout_s=60) as second:
            for value in (b"new", b"newer"):
                second.put("key", value)
                assert copied(store) is UNKNOWN
                assert not is_shared or store.get("key").value == value


@pytest.mark.slow
@pytest.mark.parametrize("deletes_lock", [False, True])
def test_copy_follows_the_next_owner(tmp_path, deletes_lock):
    """That holds even if someone has tidied up after the dead one."""
    with Sharer(tmp_path) as first, shared(tmp_path) as store:
        store.put("key", "old")
        assert store.get("key") is copied(store)
        store._connection.shell._try_lock = lambda: False
        first.kill()
        if deletes_lock:
            (tmp_path / "lock").unlink()
            wait_for(lambda: copied(store) is UNKNOWN, "the end of the old stamps")
        with shared(tmp_path) as second:
            second.put("key", "new")
            wait_for(lambda: store.get("key") is copied(store), "the new stamps")
            assert copied(store).value == b"new"


def test_owner_names_its_pid_despite_the_signature(owner, tmp_path):
    """The error for a locked directory shows the start of the lock file."""
    start = (tmp_path / "lock").read_bytes()[:20]
    assert start.strip() == SharedFiles(tmp_path).owner.read_bytes().strip()


@pytest.mark.slow
def test_stamps_of_a_suspended_owner_arrive_later(tmp_path):
    """The thread that stands by must not wait for them."""
    with Sharer(tmp_path) as owner:
        copy = LocalCopy(SharedFiles(tmp_path))
        owner.freeze()
        copy.follow_owner()
        assert copy.ask(b"key") is None
        owner.resume()
        copy.follow_owner(timeout_s=60)
        assert copy.ask(b"key") is not None
        copy.close()
