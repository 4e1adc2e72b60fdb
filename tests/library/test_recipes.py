"""Tests of the recipes with all kinds of stores."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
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
from tests.library.stores import Open, as_async, make_recipe

WAIT_S = 20.0


async def counters(store: AsyncStore) -> None:
    """Concurrent additions are not lost."""
    counter = make_recipe("Counter", store, "hits")
    assert await counter.get() == 0
    await asyncio.gather(*(counter.add() for _ in range(10)))
    assert await counter.add(-3) == await counter.get() == 7


async def locks(store: AsyncStore) -> None:
    """A lock has one holder at a time, fences increase, and an earlier holder cannot
    write."""
    first, second = (make_recipe("Lock", store, "lock") for _ in range(2))
    check_not_held(first)
    async with first:
        fence, holds = first.fence, first.holds
        assert (await store.txn([holds], [Put("report", "1")])).succeeded
        assert not await second.acquire(0.0)
        with pytest.raises(UsageError, match="already"):
            await first.acquire()
        waiting = asyncio.create_task(second.acquire(WAIT_S))
        while await store.count(prefix="lock/") < 2:
            pass
        check_not_held(second)
    check_not_held(first)
    assert await waiting
    assert second.fence > fence
    assert first.lost
    assert not second.lost
    assert not (await store.txn([holds], [Put("report", "2")])).succeeded
    await second.release()
    assert await store.count(prefix="lock/") == 0


def check_not_held(lock: Any) -> None:
    """Check that ``holds`` raises, since a transaction without comparisons would always
    succeed."""
    with pytest.raises(UsageError, match="does not hold"):
        assert lock.holds
    assert lock.lost


async def elections(store: AsyncStore) -> None:
    """All candidates see the leader, and the next candidate succeeds it."""
    first, second = (make_recipe("Election", store, "head") for _ in range(2))
    assert await first.leader() is None
    assert await first.campaign("one")
    waiting = asyncio.create_task(second.campaign("two", WAIT_S))
    leader = await second.leader()
    assert (leader.value, leader.create_revision) == (b"one", first.fence)
    await first.release()
    assert await waiting
    assert (await first.leader()).value == b"two"
    await second.release()


async def queues(store: AsyncStore) -> None:
    """Each job goes to one worker, in order.

    Failed and abandoned jobs become available again.
    """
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
    async with await queue.take() as again:
        assert again.value == b"0"
    for lease in await store.leases():
        await store.revoke(lease)
    for use in (second.__aenter__, second.done):
        with pytest.raises(JobLostError, match="ttl_s"):
            await use()
    async with await queue.take() as job:
        await job.put_back()
    for use in (job.done, job.put_back, job.__aenter__):
        with pytest.raises(UsageError, match="has ended"):
            await use()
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


async def closing_the_store_ends_waiting_calls(store: AsyncStore) -> None:
    """A loop over jobs ends, and other calls raise ClosedError."""
    queue = make_recipe("Queue", store, "jobs")
    await queue.put("")
    await make_recipe("Lock", store, "lock").acquire()
    first_job_done = asyncio.Event()

    async def work() -> None:
        async for job in queue.jobs():
            async with job:
                pass
            first_job_done.set()

    working = asyncio.create_task(work())
    waiting = [
        asyncio.create_task(make_recipe("Queue", store, "none").take()),
        asyncio.create_task(make_recipe("Lock", store, "lock").acquire()),
    ]
    await first_job_done.wait()
    while await store.count(prefix="lock/") < 2:
        pass
    await store.close()
    await working
    for task in waiting:
        # The put of the lock may have been sent but not acknowledged.
        with pytest.raises((ClosedError, OutcomeUnknown)):
            await task


class Interrupt(BaseException):
    """An exception like KeyboardInterrupt."""


async def interrupted_workers(store: AsyncStore) -> None:
    """If a worker is interrupted before or after any call, its job is either done or
    available."""
    queue = make_recipe("Queue", store, "jobs")
    connection: Any = getattr(store, "inner", store)._connection
    call = connection.call

    def interrupt(response: object) -> None:
        raise Interrupt

    for after in (False, True):
        for last in count(1):
            calls = count(1)

            def interrupted_call(
                next_call: Any,
                calls: Any = calls,
                last: int = last,
                after: bool = after,
            ) -> Any:
                if next(calls) != last:
                    return call(next_call)
                return (
                    call(replace(next_call, decode=interrupt))
                    if after
                    else interrupt(next_call)
                )

            await queue.put("")
            connection.call = interrupted_call
            try:
                async with await queue.take():
                    pass
                break
            except Interrupt:
                continue
            finally:
                connection.call = call
        assert last > 4
    async for job in queue.jobs(timeout_s=0.0):
        async with job:
            pass
    assert await queue.count() == await store.count(prefix="jobs/claims/") == 0


CASES: list[Callable[[AsyncStore], Awaitable[None]]] = [
    counters,
    locks,
    elections,
    queues,
    closing_the_store_ends_waiting_calls,
    interrupted_workers,
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_recipes(
    open_store: Open, case: Callable[[AsyncStore], Awaitable[None]]
) -> None:
    """All recipes work with all kinds of stores."""

    async def session() -> None:
        async with await open_store() as store:
            await store.delete(prefix="")
            await case(store)

    asyncio.run(session())
    assert revstore.recipes is recipes


def test_unstarted_jobs_become_available() -> None:
    """A job that was taken but not started becomes available again, although the worker
    is alive."""
    with revstore.open(":memory:") as store:
        queue = recipes.Queue(store, "jobs", ttl_s=1)
        queue.put("")
        unstarted = queue.take()
        with queue.take() as job:
            assert job.item == unstarted.item


def test_recipes_reject_the_wrong_kind_of_store() -> None:
    """The error names the recipe for the other kind of store."""

    async def session() -> None:
        async with revstore.aio.open(":memory:") as store:
            for name in ("Counter", "Lock", "Election", "Queue"):
                with pytest.raises(UsageError, match=f"recipes.Async{name}$"):
                    getattr(recipes, name)(store, "x")

    asyncio.run(session())
    with revstore.open(":memory:", codec=Json(int)) as store:
        assert recipes.Counter(store, "x").add() == 1
        with pytest.raises(UsageError, match=r"recipes.Queue$"):
            recipes.AsyncQueue(store, "x")  # type: ignore[arg-type]  # on purpose


def test_the_result_of_a_job_is_written_once() -> None:
    """Only the worker that removes a job writes its result, in the same revision."""
    with revstore.open(":memory:") as store:
        queue = recipes.Queue(store, "jobs")
        queue.put("")
        lost = queue.take()
        store.revoke(*store.leases())
        job = queue.take()
        with pytest.raises(JobLostError):
            lost.done(Put("result", "lost"))
        job.done(Put("result", "done"))
        (written,) = store.history("result")
        *_, removed = store.history(job.item.key)
        assert (written.value, written.revision) == (b"done", removed.revision)
