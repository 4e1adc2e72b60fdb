"""Tests for the recipes, on every kind of store."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

import revstore
from revstore import Put, recipes
from revstore.aio import AsyncStore
from revstore.client import OutcomeUnknown
from revstore.codecs import Json
from revstore.errors import ClosedError, JobLostError, UsageError
from revstore_library.store.ttl_leases import is_ttl_lease
from tests.plugins.library.store.stores import as_async, make_recipe

WAIT_S = 20.0


async def test_counters(store: AsyncStore) -> None:
    """Concurrent increments are not lost."""
    counter = make_recipe("Counter", store, "hits")
    assert await counter.get() == 0
    await asyncio.gather(*(counter.add() for _ in range(10)))
    assert await counter.add(-3) == await counter.get() == 7


async def test_locks(store: AsyncStore) -> None:
    """A lock is exclusive, fencing tokens increase, and former holders cannot write."""
    first, second = (make_recipe("Lock", store, "lock") for _ in range(2))
    check_not_held(first)
    async with first:
        fence, holds = first.fence, first.holds
        assert (await store.txn([holds], [Put("report", "1")])).succeeded
        assert not await second.acquire(0.0)
        waiting = asyncio.create_task(second.take(WAIT_S))
        while await store.count(prefix="lock/") < 2:
            pass
        check_not_held(second)
    check_not_held(first)
    await (await waiting).release()
    assert await second.acquire(0.0)
    assert second.fence > fence
    assert first.lost
    assert not second.lost
    assert not (await store.txn([holds], [Put("report", "2")])).succeeded
    await second.release()
    assert await store.count(prefix="lock/") == 0


def check_not_held(lock: Any) -> None:
    # ``holds`` must raise, because a transaction with no conditions always succeeds.
    with pytest.raises(UsageError, match="does not hold"):
        assert lock.holds
    assert lock.lost


async def test_elections(store: AsyncStore) -> None:
    """All candidates see the leader, and the next in line takes over from it."""
    first, second = (make_recipe("Election", store, "head") for _ in range(2))
    assert await first.leader() is None
    assert await first.campaign("one")
    waiting = asyncio.create_task(second.lead("two", WAIT_S))
    leader = await second.leader()
    assert (leader.value, leader.create_revision) == (b"one", first.fence)
    await first.release()
    async with await waiting:
        assert (await first.leader()).value == b"two"


async def end_back_offs(store: AsyncStore) -> None:
    for pair in [pair async for pair in store.range(prefix="jobs/claims/")]:
        if is_ttl_lease(pair.lease):
            await store.delete(pair.key)


async def test_queues(store: AsyncStore) -> None:
    """Each job goes to one worker, in order; failed or abandoned jobs are requeued."""
    queue = make_recipe("Queue", store, "jobs")
    assert await queue.take(0.0) is None
    waiting = asyncio.create_task(queue.take(WAIT_S))
    for number in range(3):
        await queue.put(str(number))
    first, second = as_async(await waiting), await queue.take()
    assert (first.value, second.value) == (b"0", b"1")
    with pytest.raises(ZeroDivisionError):
        async with first:
            raise ZeroDivisionError
    async with await queue.take() as retried:
        assert retried.value == b"0"
    await store.revoke(second.holds.operand)
    for method in (second.__aenter__, second.done):
        with pytest.raises(JobLostError, match="ttl_s"):
            await method()
    async with await queue.take() as job:
        await job.put_back()
    for method in (job.done, job.put_back, job.__aenter__):
        with pytest.raises(UsageError, match="already completed"):
            await method()
    await end_back_offs(store)
    done_values = []
    async for job in queue.jobs(timeout_s=0.0):
        async with job:
            assert (await store.txn([job.holds])).succeeded
            done_values.append(job.value)
    assert done_values == [b"1", b"2"]
    assert await queue.count() == 0
    typed = make_recipe("Queue", store.with_codec(Json(int)), "numbers")
    await typed.put(7)
    async with await typed.take() as job:
        assert job.value == 7


async def test_close_wakes_waiters(store: AsyncStore) -> None:
    """A ``jobs()`` loop stops, and other blocked calls raise ClosedError."""
    queue = make_recipe("Queue", store, "jobs")
    await queue.put("")
    await make_recipe("Lock", store, "lock").acquire()
    first_job_done = asyncio.Event()

    async def work() -> None:
        async for job in queue.jobs():
            async with job:
                pass
            first_job_done.set()

    worker = asyncio.create_task(work())
    waiting = [
        asyncio.create_task(make_recipe("Queue", store, "none").take()),
        asyncio.create_task(make_recipe("Lock", store, "lock").acquire()),
    ]
    await first_job_done.wait()
    while await store.count(prefix="lock/") < 2:
        pass
    await store.close()
    await worker
    for task in waiting:
        # The lock's put may have been sent but not acknowledged.
        with pytest.raises((ClosedError, OutcomeUnknown)):
            await task


class Interrupt(BaseException):
    """A stand-in for KeyboardInterrupt."""


async def test_interrupted_workers(store: AsyncStore) -> None:
    """Wherever a worker is interrupted, its job is either done or still available."""
    queue = make_recipe("Queue", store, "jobs")
    connection: Any = getattr(store, "inner", store)._connection
    call = connection.call

    def interrupt(response: object) -> None:
        raise Interrupt

    def call_or_interrupt(countdown: Iterator[int], after: bool, request: Any) -> Any:
        if next(countdown):
            return call(request)
        return call(replace(request, decode=interrupt)) if after else interrupt(request)

    for after in (False, True):
        for last in count(1):
            await queue.put("")
            connection.call = partial(call_or_interrupt, count(last - 1, -1), after)
            try:
                async with await queue.take():
                    pass
                break
            except Interrupt:
                continue
            finally:
                connection.call = call
        assert last > 4
    # The first pass records the failures that interrupted workers could not.
    async for job in queue.jobs(timeout_s=0.0):
        await job.done()
    await end_back_offs(store)
    async for job in queue.jobs(timeout_s=0.0):
        async with job:
            pass
    assert await queue.count() == await store.count(prefix="jobs/claims/") == 0


def test_unstarted_jobs_become_available() -> None:
    """A claimed job that is never started is requeued, even if its worker is alive."""
    with revstore.open(":memory:") as store:
        queue = recipes.Queue(store, "jobs", ttl_s=1)
        queue.put("")
        unstarted = queue.take()
        with queue.take() as job:
            assert job.item == unstarted.item


async def test_sync_async_mismatch() -> None:
    """The error suggests the right recipe for the store."""
    async with revstore.aio.open(":memory:") as store:
        for name in ("Counter", "Lock", "Election", "Queue"):
            with pytest.raises(UsageError, match=f"revstore.recipes.Async{name}$"):
                getattr(recipes, name)(store, "x")
    with revstore.open(":memory:", codec=Json(int)) as store:
        assert recipes.Counter(store, "x").add() == 1
        with pytest.raises(UsageError, match=r"recipes.Queue$"):
            recipes.AsyncQueue(store, "x")  # type: ignore[arg-type]


def test_job_result_is_written_once() -> None:
    """Only the worker that removes a job writes its result, in the same revision."""
    with revstore.open(":memory:") as store:
        queue = recipes.Queue(store, "jobs")
        queue.put("")
        expired = queue.take()
        store.revoke(*store.leases())
        job = queue.take()
        with pytest.raises(JobLostError):
            expired.done(Put("result", "lost"))
        job.done(Put("result", "done"))
        (written,) = store.history("result")
        *_, removed = store.history(job.item.key)
        assert (written.value, written.revision) == (b"done", removed.revision)
