"""The acquisition that a call on a shared lock object refers to, and lock handles."""

import asyncio
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product

import anyio.to_thread
import pytest

import revstore
from revstore.errors import UsageError
from revstore.recipes import AsyncLock, Election, Lock, LockLostError
from tests.plugins.library.store.stores import make_recipe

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


def check_bystander(lock):
    for name in ("holds", "fence"):
        with pytest.raises(UsageError, match=r"does not hold.*take\(\)"):
            getattr(lock, name)
    assert lock.lost


@pytest.mark.parametrize(
    "run", [run_here, run_in_a_pool, run_in_a_task, run_for_a_task]
)
@pytest.mark.parametrize(("make", "in_block"), list(product([Lock, Election], [0, 1])))
def test_a_bystander_acts_for_no_holder(revstore_store, run, make, in_block):
    """Its ``release`` raises, or the program would believe that the lock is free."""
    lock = make(revstore_store, "job")

    def work():
        check_bystander(lock)
        with pytest.raises(UsageError, match="does not hold"):
            lock.release()

    with held_by_a_thread(lock, in_block):
        run(work)
        assert revstore_store.count() == 1


async def test_a_task_of_the_holder_is_a_bystander():
    """It could outlive the block that has started it."""
    async with revstore.aio.open(":memory:") as store:

        async def helper():
            check_bystander(lock)
            with pytest.raises(UsageError, match="does not hold"):
                await lock.release()

        async with AsyncLock(store, "job") as lock:
            await asyncio.create_task(helper())
            assert (await store.txn([lock.holds])).succeeded


@pytest.mark.parametrize("in_pool", POOLS)
async def test_a_block_may_end_in_another_call(revstore_store, in_pool):
    """FastAPI runs a dependency so, and gives its thread to other requests meanwhile."""
    lock = Lock(revstore_store, "job")

    async def request():
        await in_pool(lock.__enter__)
        await in_pool(check_bystander, lock)
        await in_pool(lock.__exit__, None, None, None)

    await asyncio.gather(request(), request(), request())
    assert revstore_store.leases() == []


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_overlapping_blocks_that_end_elsewhere(revstore_store, order):
    """Neither end can be told from the other, so the lock outlasts both, and both raise."""
    store, lock = revstore_store, Lock(revstore_store, "job")
    blocks = [ExitStack(), ExitStack()]
    await asyncio.to_thread(blocks[0].enter_context, lock)
    store.revoke(*store.leases())
    await asyncio.to_thread(blocks[1].enter_context, lock)
    for index in order:
        assert store.count() == 1
        with pytest.raises(LockLostError):
            await asyncio.to_thread(blocks[index].close)
    assert store.leases() == []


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
async def test_every_way_of_releasing_reports_a_loss(store, by_lease, caplog):
    """It is logged where raising it would replace the program's own exception."""
    lock = make_recipe("Lock", store, "job")

    async def lose():
        (pair,) = [pair async for pair in store.range()]
        await (store.revoke(pair.lease) if by_lease else store.delete(pair.key))

    async def run(block, error=None):
        async with block:
            await lose()
            if error:
                raise error

    with pytest.raises(LockLostError, match="'job' was lost"):
        await run(lock)
    with pytest.raises(LockLostError, match="'job' was lost"):
        await run(await lock.take())
    await lock.acquire()
    await lose()
    with pytest.raises(LockLostError, match="'job' was lost"):
        await lock.release()
    await lock.release()
    assert "was lost" not in caplog.text
    with pytest.raises(ZeroDivisionError):
        await run(lock, ZeroDivisionError)
    with pytest.raises(ZeroDivisionError):
        await run(await lock.take(), ZeroDivisionError)
    assert caplog.text.count("'job' was lost") == 2


def test_a_bare_release_reports_a_loss_only_as_news():
    """A leader that has seen ``lost`` resigns quietly, and ``finally`` hides nothing."""
    store = revstore.open(":memory:")
    election = Election(store, "job")

    def fail_after_a_loss():
        election.campaign("me")
        try:
            store.revoke(*store.leases())
            raise ZeroDivisionError
        finally:
            election.release()

    with pytest.raises(ZeroDivisionError):
        fail_after_a_loss()
    election.campaign("me")
    store.close()
    assert election.lost
    election.release()


@pytest.mark.parametrize("begin", [lambda lock: lock, Lock.take])
def test_a_failed_release_keeps_the_exception_of_a_block(begin):
    """The store was closed inside the block, so the lease cannot be revoked."""
    store = revstore.open(":memory:")

    def fail_after_closing():
        with begin(Lock(store, "job")):
            store.close()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail_after_closing()


def test_a_handle_cannot_be_pickled(revstore_store):
    """The copy could neither renew nor release the lock."""
    held = Lock(revstore_store, "job").take()
    with held, pytest.raises(UsageError, match="its process"):
        pickle.dumps(held)
