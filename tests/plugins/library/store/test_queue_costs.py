"""The work that a job takes beside other workers, and behind jobs that back off."""

import asyncio
import random
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import patch

import pytest

import revstore
from revstore.recipes import AsyncQueue, Queue
from revstore_library.store.aio.connection import AsyncConnection
from revstore_library.store.recipes.aio import idle_worker, search
from revstore_library.store.recipes.attempts import QueueKeys
from revstore_library.store.recipes.queue_hints import hints_for
from revstore_library.store.recipes.sync import search as sync_search
from tests.plugins.library.store.stores import make_recipe

pytestmark = pytest.mark.slow

HOUR = 3600
ROWS_PER_REQUEST = 20
"""A request costs about as much as this many rows of a range."""


@asynccontextmanager
async def metered_store():
    """Yield a store, and a counter of its requests. Each lets other tasks run first."""
    async with revstore.aio.open(":memory:") as store:
        connection, work = store._connection, Counter()
        call, read, watch = connection.call, connection.read, connection.watch

        async def counted_call(request):
            work["requests"] += 1
            await asyncio.sleep(0)
            return await call(request)

        async def counted_read(request):
            work["requests"] += 1
            async for block in read(request):
                work["requests"] += len(block) / ROWS_PER_REQUEST
                yield block

        def counted_watch(*arguments):
            work["requests"] += 1
            return watch(*arguments)

        connection.call, connection.read = counted_call, counted_read
        connection.watch = counted_watch
        # As on a server, a get is a request, during which a worker can become idle.
        connection.get = partial(AsyncConnection.get, connection)
        yield store, work


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    """The counts must not depend on the machine's speed."""
    chance = random.Random(0)
    monkeypatch.setattr(search, "SystemRandom", lambda: chance)
    monkeypatch.setattr("revstore_library.store.recipes.queue_hints.SPREAD_S", HOUR)
    monkeypatch.setattr(idle_worker, "CROWDED_S", HOUR)
    monkeypatch.setattr(idle_worker, "STANDBY_S", HOUR)
    monkeypatch.setattr(idle_worker, "PLACE_TTL_S", HOUR)
    for module in search, sync_search:
        monkeypatch.setattr(module, "CATCH_UP_S", HOUR)
        monkeypatch.setattr(module, "BOOKMARK_S", HOUR)


async def cost_of_a_job(workers, backing_off, *, one_by_one, jobs=128):
    async with metered_store() as (store, work):
        queue, done = AsyncQueue(store, "jobs", backoff_s=HOUR), asyncio.Queue()
        for _ in range(backing_off):
            await queue.put("bad")
        async for job in queue.jobs(0):
            await job.put_back()

        async def run_worker():
            while True:
                # Not one object per worker: programs also make one for each call.
                async with await AsyncQueue(store, "jobs").take() as job:
                    pass
                done.put_nowait(int(job.value))

        for number in range(0 if one_by_one else jobs):
            await queue.put(str(number))
        work.clear()
        tasks = [asyncio.create_task(run_worker()) for _ in range(workers)]
        finished = []
        for number in range(jobs):
            if one_by_one:
                await queue.put(str(number))
            finished.append(await done.get())
        requests = work["requests"]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        assert sorted(finished) == list(range(jobs))
        return requests / jobs


@pytest.mark.parametrize("one_by_one", [False, True])
async def test_a_job_costs_at_most_twice_as_much(one_by_one, long_run):
    """That holds for a backlog, and for jobs that arrive while the workers are idle."""
    many = 5000 if long_run else 150
    alone = await cost_of_a_job(1, 0, one_by_one=one_by_one, jobs=20)
    crowded = await cost_of_a_job(16, 0, one_by_one=one_by_one)
    behind = await cost_of_a_job(1, many, one_by_one=one_by_one, jobs=20)
    assert crowded < 2 * alone
    assert behind < 2 * alone


@pytest.mark.parametrize("seed", range(3))
def test_a_bookmark_misses_no_job(seed, monkeypatch):
    """Another client takes, frees and finishes jobs, and compacts."""
    monkeypatch.setattr(sync_search, "FEW_CLAIMS", 2)
    monkeypatch.setattr(sync_search, "REVISIONS_PER_CLAIM", 1000)
    chance, bookmarks = random.Random(seed), 0
    with revstore.open(":memory:") as store:
        queue = Queue(store, "jobs", backoff_s=HOUR)

        def numbers(folder):
            keys = (
                pair.key.split(b"/") for pair in store.range(prefix=f"jobs/{folder}")
            )
            return {parts[2].decode() for parts in keys if len(parts) == 3}

        for _ in range(100):
            claimed = numbers("claims")
            free = numbers("items") - claimed
            action = chance.choice(
                ["put", "claim", "free", "finish", "drain", "compact"]
            )
            if action == "put":
                queue.put("")
                queue.put("")
            elif action == "claim" and free:
                store.put(f"jobs/claims/{chance.choice(sorted(free))}", "")
            elif action in ("free", "finish") and claimed:
                number = chance.choice(sorted(claimed))
                store.delete(f"jobs/claims/{number}")
                if action == "finish":
                    store.delete(f"jobs/items/{number}")
            elif action == "drain":
                taken = set()
                for job in queue.jobs(0):
                    taken.add(job.item.key.split(b"/")[2].decode())
                    job.put_back()
                assert taken == free
                bookmarks += (
                    hints_for(store._connection, QueueKeys(b"jobs")).bookmark
                    is not None
                )
            elif action == "compact" and chance.random() < 0.3:
                store.compact()
    assert bookmarks > 2


async def test_back_offs_end_before_a_bookmark(store, monkeypatch):
    """A waiting worker gets the job, a timeout finds it, and so does a busy worker."""
    for module in search, sync_search:
        monkeypatch.setattr(module, "FEW_CLAIMS", 1)
        monkeypatch.setattr(module, "REVISIONS_PER_CLAIM", 1000)
    queue = make_recipe("Queue", store, "many", backoff_s=HOUR)
    for number in range(1, 6):
        await queue.put(str(number))
    async for job in queue.jobs(0):
        await job.put_back()
    for number, timeout_s in (3, None), (1, 0):
        await store.delete(f"many/claims/{number:016}")
        async with await queue.take(timeout_s) as job:
            assert int(job.value) == number
    await queue.put("6")
    await store.delete(f"many/claims/{4:016}")
    for module in search, sync_search:
        monkeypatch.setattr(module, "CATCH_UP_S", 0)
    async with await queue.take(0) as job:
        assert job.value == b"4"
    await store.delete(prefix="many/")
    for lease in await store.leases():
        await store.revoke(lease)


async def test_a_dead_worker_in_line_stops_no_job(monkeypatch):
    """The workers behind it look for themselves, and leave no key when they are done."""
    monkeypatch.setattr(idle_worker, "STANDBY_S", 0.001)
    async with revstore.aio.open(":memory:") as store:
        queue, lease = AsyncQueue(store, "jobs"), await store.lease(HOUR)
        await store.put(f"jobs/.idle/{lease.id:x}", "", lease=lease)
        with patch.object(
            hints_for(store._connection, QueueKeys(b"jobs")), "crowded_until", 1e99
        ):
            waiting = asyncio.create_task(queue.take())
            while await store.count(prefix="jobs/.idle/") < 2:  # noqa: ASYNC110 - no event
                await asyncio.sleep(0)
            await queue.put("")
            await (await waiting).done()
        assert await store.leases() == [lease.id]
