"""The acquisition that a call on a shared lock object refers to, and lock handles."""

import asyncio
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import product

import anyio.to_thread
import pytest

import revstore
from revstore.errors import UsageError
from revstore.recipes import AsyncLock, Election, Lock, LockLostError, pool_calls
from revstore.recipes.sync import lock as sync_lock
from tests.core.library.stores import make_recipe

hands_over = pytest.mark.filterwarnings("ignore:.*another thread or task acquired")
POOLS = [asyncio.to_thread, anyio.to_thread.run_sync]


@contextmanager
def held_by_a_thread(lock, in_block):
    is_held, may_leave = threading.Event(), threading.Event()

    def wait():
        is_held.set()
        may_leave.wait()

    def hold():
        if in_block:
            with lock:
                wait()
        else:
            lock.acquire()
            wait()
            lock.release()

    thread = threading.Thread(target=hold)
    thread.start()
    try:
        assert is_held.wait(60)
        yield
    finally:
        may_leave.set()
        thread.join()


def run_here(work):
    work()


def run_in_a_pool(work):
    with ThreadPoolExecutor(2) as pool:
        pool.submit(work).result()


def run_in_a_task(work):
    async def main():
        work()

    run_in_a_pool(lambda: asyncio.run(main()))


def run_for_a_task(work):
    asyncio.run(asyncio.to_thread(work))


@pytest.mark.parametrize(
    "run", [run_here, run_in_a_pool, run_in_a_task, run_for_a_task]
)
@pytest.mark.parametrize(("make", "in_block"), list(product([Lock, Election], [0, 1])))
def test_a_former_block_acts_for_no_other(revstore_store, run, make, in_block):
    """It gets neither the next holder's condition nor its token, and cannot free it."""
    lock = make(revstore_store, "job")

    def work():
        with lock:
            fence = lock.fence
        with held_by_a_thread(lock, in_block):
            with pytest.raises(UsageError, match="does not hold"):
                assert lock.holds
            assert (lock.lost, lock.fence) == (True, fence)
            lock.release()
            assert revstore_store.count() == 1

    run(work)


@pytest.mark.parametrize("in_block", [False, True])
async def test_tasks_of_a_block_work_only_for_it(in_block):
    """That holds for one that outlives the block, and for one that starts later."""
    async with revstore.aio.open(":memory:") as store:
        lock = AsyncLock(store, "job")
        may_acquire, is_held, may_leave = (asyncio.Event() for _ in range(3))

        async def successor():
            await may_acquire.wait()
            await (lock.__aenter__() if in_block else lock.acquire())
            is_held.set()
            await may_leave.wait()
            await lock.__aexit__()

        async def write():
            return (await store.txn([lock.holds])).succeeded

        async def write_late():
            await is_held.wait()
            return await write()

        other = asyncio.create_task(successor())
        async with lock:
            assert await asyncio.create_task(write())
            late = asyncio.create_task(write_late())
        may_acquire.set()
        with pytest.raises(UsageError, match="does not hold"):
            await late
        await lock.release()
        await asyncio.shield(lock.release())
        assert await store.count() == 1
        may_leave.set()
        await other
        assert await store.count() == 0


@pytest.mark.parametrize("in_pool", POOLS)
async def test_blocks_and_handles_read_no_frames(revstore_store, in_pool, monkeypatch):
    """A block may still begin and end in different calls, as in FastAPI's dependencies."""
    monkeypatch.delattr(pool_calls, "_frames")
    lock = Lock(revstore_store, "job")

    async def request():
        await in_pool(lock.__enter__)
        assert await in_pool(lambda: revstore_store.txn([lock.holds]).succeeded)
        await in_pool(lock.__exit__)
        await in_pool((await in_pool(lock.take)).release)

    await asyncio.gather(request(), request())
    assert revstore_store.leases() == []


def test_hand_over_in_a_pool_whose_threads_have_had_blocks(revstore_store):
    """Each call is a caller of its own. The hand-over is deprecated."""
    lock, both = Lock(revstore_store, "job"), threading.Barrier(2)

    def use_block(_):
        both.wait()
        with lock:
            pass

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(use_block, range(2)))
        pool.submit(lock.acquire).result()
        with pytest.warns(DeprecationWarning, match="using a lock.*take"):
            pool.submit(lambda: lock.holds).result()
        with pytest.warns(DeprecationWarning, match="releasing a lock.*take"):
            pool.submit(lock.release).result()
    assert revstore_store.count() == 0


@hands_over
@pytest.mark.parametrize("in_pool", [*POOLS, None])
@pytest.mark.parametrize("in_block", [False, True])
async def test_reacquiring_through_a_pool_raises(
    revstore_store, in_pool, in_block, monkeypatch
):
    """Release 0.5 waited for ever."""
    monkeypatch.setattr(sync_lock, "UNATTENDED_CHECK_S", 0.001)
    lock = Lock(revstore_store, "job")
    with ThreadPoolExecutor(2) as pool:

        async def submit(work):
            return pool.submit(work).result()

        in_pool = in_pool or submit
        assert await in_pool(lock.__enter__ if in_block else lock.acquire)
        with pytest.raises(UsageError, match="already holding"):
            await in_pool(lock.acquire)
        assert revstore_store.count() == 1
        await in_pool(lock.__exit__ if in_block else lock.release)
    assert revstore_store.count() == 0


@hands_over
@pytest.mark.parametrize("in_pool", POOLS)
async def test_a_pool_waits_for_another_task(revstore_store, in_pool, monkeypatch):
    """It does so however long that task holds the lock."""
    monkeypatch.setattr(sync_lock, "UNATTENDED_CHECK_S", 0.001)
    lock, checks = Lock(revstore_store, "job"), threading.Semaphore(0)
    find_holder = lock._turns.unattended_holder

    def count_check(turn):
        checks.release()
        return find_holder(turn)

    monkeypatch.setattr(lock._turns, "unattended_holder", count_check)
    loop = asyncio.get_running_loop()

    def acquire_once_awaited():
        asyncio.run_coroutine_threadsafe(asyncio.to_thread(int), loop).result()
        return lock.acquire()

    assert await in_pool(acquire_once_awaited)
    waiter = asyncio.create_task(in_pool(lock.acquire))
    for _ in range(3 * sync_lock.UNATTENDED_CHECKS_MAX):
        assert await asyncio.to_thread(checks.acquire, timeout=10)
    await in_pool(lock.release)
    assert await waiter
    await in_pool(lock.release)


async def test_a_handle_is_one_acquisition(store):
    """It stays out of the next one, and the lock object stays out of both."""
    election = make_recipe("Election", store, "job")
    async with await election.lead("first") as first:
        assert (await election.leader()).create_revision == first.fence
        assert await election.take(0) is None
        await election.release()
        assert election.lost
        assert not first.lost
        assert (await store.txn([first.holds])).succeeded
    second = await election.take(0)
    await first.release()
    assert (first.lost, second.lost) == (True, False)
    assert not (await store.txn([first.holds])).succeeded
    assert (await store.txn([second.holds])).succeeded
    with pytest.raises(UsageError, match="was released"):
        await first.__aenter__()
    await second.release()
    assert await store.count() == 0


@pytest.mark.parametrize("by_lease", [False, True])
async def test_only_a_handle_raises_after_a_loss(store, by_lease, caplog):
    """A block logs it, and so does a handle whose block has raised."""
    lock = make_recipe("Lock", store, "job")

    async def lose():
        (pair,) = [pair async for pair in store.range()]
        await (store.revoke(pair.lease) if by_lease else store.delete(pair.key))

    async def fail_after_a_loss():
        async with await lock.take():
            await lose()
            raise ZeroDivisionError

    async with lock:
        pass
    held = await lock.take()
    await lose()
    with pytest.raises(LockLostError, match="'job' was lost"):
        await held.__aexit__(None)
    assert "was lost" not in caplog.text
    async with lock:
        await lose()
    with pytest.raises(ZeroDivisionError):
        await fail_after_a_loss()
    assert caplog.text.count("'job' was lost") == 2


def test_a_failed_release_keeps_the_exception_of_a_block():
    """The store was closed inside the block, so the lease cannot be revoked."""
    store = revstore.open(":memory:")

    def fail_after_closing():
        with Lock(store, "job").take():
            store.close()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail_after_closing()


def test_a_handle_cannot_be_pickled(revstore_store):
    """The copy could neither renew nor release the lock."""
    held = Lock(revstore_store, "job").take()
    with held, pytest.raises(UsageError, match="its process"):
        pickle.dumps(held)
