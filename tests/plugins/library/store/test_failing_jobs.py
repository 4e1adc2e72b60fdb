"""Attempts, back-off and dead jobs."""

from contextlib import suppress
from unittest.mock import patch

import pytest

import revstore
from revstore.codecs import Json
from revstore.errors import LimitError, UsageError
from revstore.recipes import Queue
from revstore_library.store.recipes.attempts import Attempts, JobPolicy
from revstore_library.store.recipes.sync.queue import CANDIDATES
from tests.plugins.library.store.stores import make_recipe

CLAIM = f"jobs/claims/{1:016}"


async def test_failing_jobs_let_others_pass(store):
    """Exceptions and deaths count alike, and a dead job can be read and retried."""
    queue = make_recipe("Queue", store, "jobs", max_attempts=3, backoff_s=600)
    await queue.put("bad")
    await queue.put("good")
    with pytest.raises(ValueError, match="boom"):
        async with await queue.take():
            raise ValueError("boom")
    job = await queue.take(0)
    assert (job.value, job.attempts, job.last_error) == (b"bad", 2, "ValueError: boom")
    await store.revoke((await store.get(CLAIM)).lease)  # The worker dies.
    async with await queue.take(0) as job:
        assert (job.value, job.attempts) == (b"good", 1)
    assert await queue.take(0) is None
    await store.revoke((await store.get(CLAIM)).lease)  # The back-off ends.
    job = await queue.take(0)
    assert "died" in job.last_error
    await job.put_back()
    (dead,) = await queue.dead_jobs()
    assert (dead.value, dead.attempts, await queue.count()) == (b"bad", 3, 0)
    assert await queue.retry(dead)
    assert not await queue.retry(dead)
    async with await queue.take(0) as job:
        assert (job.value, job.attempts) == (b"bad", 1)
    assert [pair.key async for pair in store.range()] == [b"jobs/last"]


def test_delays():
    """They double up to a limit."""
    delays = [JobPolicy().delay_s(Attempts(count)) for count in range(1, 10)]
    assert delays == [0, 1, 2, 4, 8, 16, 32, 64, 64]


def test_a_waiting_worker_gets_the_job_after_its_back_off(revstore_store):
    """Without a limit, that goes on."""
    queue = Queue(revstore_store, "jobs", backoff_s=0.001)
    queue.put("")
    for _ in range(2):
        queue.take().put_back()
    assert queue.take().attempts == 3


@pytest.mark.slow
def test_jobs_waits_for_a_default_back_off(revstore_store):
    """A program of release 0.4 drains its queue, although a job fails twice."""
    queue, attempts = Queue(revstore_store, "jobs"), []
    queue.put("")
    for job in queue.jobs(timeout_s=0):
        attempts.append(job.attempts)
        job.put_back() if job.attempts < 3 else job.done()
    assert (attempts, queue.count()) == ([1, 2, 3], 0)


@pytest.mark.parametrize(("failing", "draining"), [(600, None), (None, 600)])
def test_jobs_ends_during_a_chosen_back_off(revstore_store, failing, draining):
    """Either worker's choice counts."""
    queue = Queue(revstore_store, "jobs", backoff_s=failing)
    queue.put("")
    with patch.object(JobPolicy, "delay_s", return_value=600):
        queue.take().put_back()
    assert list(Queue(revstore_store, "jobs", backoff_s=draining).jobs(0)) == []


@pytest.mark.parametrize("limit", [None, 1])
def test_undecodable_jobs(revstore_store, limit):
    """They stop no worker, and keep their bytes."""
    for value in ("broken", "1"):
        Queue(revstore_store, "jobs").put(value)
    queue = Queue(revstore_store.with_codec(Json(int)), "jobs", max_attempts=limit)
    assert [job.value for job in queue.jobs(0)] == [1]
    assert (queue.count(), len(queue.dead_jobs())) == ((1, 1) if limit else (2, 0))
    for dead in queue.dead_jobs():
        assert dead.item.value == b"broken"
        assert "cannot decode" in dead.last_error
        with pytest.raises(UsageError, match="this queue's"):
            Queue(revstore_store, "other").retry(dead)
        assert queue.discard(dead)
    assert queue.dead_jobs() == []


def test_a_job_of_any_size_can_die():
    """That includes the largest, which no request could move."""
    with revstore.open(":memory:", max_request_bytes=4096) as store:
        queue = Queue(store, "jobs", max_attempts=1)
        values = []
        for size in range(4096, 3700, -16):
            with suppress(LimitError):
                queue.put(bytes(size))
                values.append(bytes(size))
        for settle in queue.retry, queue.discard:
            assert queue.count() == len(values)
            for job in queue.jobs(0):
                job.put_back()
            dead = queue.dead_jobs()
            assert [job.value for job in dead] == values
            assert {job.attempts for job in dead} == {1}
            assert queue.count() == 0
            assert all(map(settle, dead))
            assert not any(map(settle, dead))
        assert [pair.key for pair in store.range()] == [b"jobs/last"]


@pytest.mark.parametrize("name", ["max_attempts", "backoff_s"])
def test_bad_options(revstore_store, name):
    """The error names the option."""
    for value in (0, -1, "3", float("nan")):
        with pytest.raises(UsageError, match=name):
            Queue(revstore_store, "jobs", **{name: value})


def test_a_job_behind_pages_of_undecodable_ones(revstore_store):
    """One ``take`` reaches it."""
    for value in ["broken"] * 2 * CANDIDATES + ["1"]:
        Queue(revstore_store, "jobs").put(value)
    queue = Queue(revstore_store.with_codec(Json(int)), "jobs", backoff_s=600)
    assert queue.take(0).value == 1
