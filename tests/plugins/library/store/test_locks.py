"""Locks beside data, and lock objects that threads or tasks share."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import revstore
from revstore.aio import AsyncStore
from revstore.errors import UsageError
from revstore.recipes import AsyncLock, Lock, LockLostError
from revstore_library.store.ttl_leases import DEADLINE_IDS, SERVER_IDS
from tests.plugins.library.store.stores import make_recipe


async def test_data_under_the_name(store):
    """Data neither holds nor leads; a key that may be a contender is reported."""
    await store.put("report/0", "")
    await store.put("report/cached", "", ttl_s=60)
    election = make_recipe("Election", store, "report")
    assert await election.leader() is None
    assert await election.campaign("me", 0)
    assert (await election.leader()).value == b"me"
    await election.release()
    await store.revoke((await store.get("report/cached")).lease)
    async with await store.lease(60) as lease:
        await store.put("report/unknown", "", lease=lease)
        with pytest.raises(UsageError, match="report/unknown"):
            await election.acquire(0)
        await store.put(f"report/{lease.id}", "", lease=lease)
        assert not await election.acquire(0)


async def test_tasks_take_turns_with_one_watch_each():
    """A waiter that gives up releases nothing, and does not let its successor pass."""
    async with revstore.aio.open(":memory:") as store:
        lock, fences = AsyncLock(store, "job"), []

        async def work():
            try:
                await lock.acquire()
                assert (await store.txn([lock.holds])).succeeded
                fences.append(lock.fence)
            finally:
                await lock.release()
                await lock.release()

        with patch.object(
            AsyncStore, "watch", autospec=True, side_effect=AsyncStore.watch
        ) as watch:
            async with lock:
                tasks = [asyncio.create_task(work()) for _ in range(10)]
                while watch.call_count < 10:
                    await store.count()
                tasks.pop(4).cancel()
                while watch.call_count < 11:
                    await store.count()
                assert not fences
                assert (await store.txn([lock.holds])).succeeded
                with pytest.raises(UsageError, match="already"):
                    await lock.acquire()
            await asyncio.gather(*tasks)
        assert (watch.call_count, len(set(fences))) == (11, 9)
        assert await store.leases() == []


def test_threads_take_turns(revstore_store):
    """No update is lost, and no lease is left."""
    lock = Lock(revstore_store, "job")

    def work(_):
        with lock:
            revstore_store.put(f"n/{revstore_store.count(prefix='n/')}", "")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(20)))
    assert revstore_store.count() == 20
    assert revstore_store.leases() == []


def test_a_thread_that_lost_the_lock_leaves_its_successor_alone(revstore_store):
    """It keeps its own condition and token, and releases only its own turn."""
    store, lock = revstore_store, Lock(revstore_store, "job")
    with ThreadPoolExecutor(1) as other:
        with lock:
            with pytest.raises(UsageError, match="already"):
                lock.acquire()
            store.revoke(*store.leases())
            assert other.submit(lock.acquire).result()
            assert not store.txn([lock.holds]).succeeded
            assert lock.fence < other.submit(lambda: lock.fence).result()
            with pytest.raises(LockLostError):
                lock.release()
        assert lock.lost
        assert store.count() == 1
        other.submit(lock.release).result()
        assert other.submit(lock.acquire).result()
        other.submit(lock.release).result()
    assert store.count() == 0


@pytest.mark.parametrize("lease_id", [1, DEADLINE_IDS[-1], SERVER_IDS[0], 2**63 - 1])
def test_a_holder_may_have_any_lease_id(revstore_store, lease_id):
    """One in 32,768 random IDs looks like that of a key with ``ttl_s``."""
    lease = revstore_store.lease(600, lease_id=lease_id)
    revstore_store.put(f"job/{lease_id:x}", "", lease=lease)
    assert not Lock(revstore_store, "job").acquire(0)
