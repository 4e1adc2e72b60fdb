"""The names of recipes: their spellings, and names that lie under others."""

import asyncio
from enum import Enum, StrEnum

import pytest

import revstore
from revstore import recipes
from revstore.errors import UsageError
from tests.plugins.library.store.stores import make_recipe
from tests.support.library import serve


class Mixed(str, Enum):  # noqa: UP042 - unlike a StrEnum, it prints its own name
    JOB = "job"


class Plain(StrEnum):
    JOB = "job"


SPELLINGS = ["job", b"job", bytearray(b"job"), Mixed.JOB, Plain.JOB]


async def test_all_spellings_are_one_name(store):
    """They share a lock, a leader, a counter and a queue."""
    async with await make_recipe("Election", store, "job").lead("me"):
        for number, name in enumerate(SPELLINGS, 1):
            assert await make_recipe("Lock", store, name).take(0) is None
            assert (await make_recipe("Election", store, name).leader()).value == b"me"
            assert await make_recipe("Counter", store, name).add() == number
            await make_recipe("Queue", store, name).put("")
            assert await make_recipe("Queue", store, "job").count() == number
    assert await store.count(prefix="job") == await store.count()


@pytest.mark.parametrize("recipe", ["Counter", "Lock", "Election", "Queue"])
def test_a_name_must_be_a_key(revstore_store, recipe):
    """Any bytes will do, and nothing else."""
    getattr(recipes, recipe)(revstore_store, b"\xff")
    for name in ("", 7, None):
        with pytest.raises(UsageError, match="key must"):
            getattr(recipes, recipe)(revstore_store, name)


@pytest.mark.parametrize(
    ("name", "text"), [(b"job", "b'job'"), (Mixed.JOB, "Mixed.JOB")]
)
async def test_jobs_under_the_printed_name_are_delivered(name, text, monkeypatch):
    """They come first, can fail and be retried, and also reach a worker that waits."""
    monkeypatch.setattr(
        "revstore_library.store.recipes.aio.queue.FORMER_CHECK_S", 0.001
    )
    async with revstore.aio.open(":memory:") as store:
        former = make_recipe("Queue", store, text)
        queue = make_recipe("Queue", store, name, max_attempts=1)
        waiting = asyncio.create_task(queue.take())
        assert await queue.take(0.01) is None
        await former.put("late")
        await (await waiting).put_back()
        (dead,) = await queue.dead_jobs()
        await queue.put("new")
        await former.put("old")
        assert await queue.retry(dead)
        assert await queue.count() == 3
        values = []
        async for job in queue.jobs(0):
            async with job:
                values.append(job.value)
        assert values == [b"late", b"old", b"new"]


@pytest.mark.slow
def test_a_queue_needs_no_permission_for_the_printed_name(tmp_path):
    """Its user may use only the keys under the name itself."""
    with serve(tmp_path) as urls, revstore.connect(urls["http"]) as admin:
        for user in ("root", "app"):
            admin.auth.add_user(user, "secret")
            admin.auth.add_role(user)
            admin.auth.grant_role(user, user)
        admin.auth.grant_permission("app", "readwrite", prefix="job/")
        admin.auth.enable()
        with revstore.connect(urls["http"], user="app", password="secret") as store:
            queue = recipes.Queue(store, b"job")
            queue.put("work")
            queue.take(0).done()
            assert queue.count() == 0


async def test_nested_locks_are_independent(store):
    """Each has its own leader, whichever campaigns first."""
    names = ["a/b", "a", "a/", "a/b/c"]
    async with await store.lease(60) as lease:
        await store.put("a/data/key", "", lease=lease)
        elections = {name: make_recipe("Election", store, name) for name in names}
        for name, election in elections.items():
            assert await election.leader() is None
            assert await election.campaign(name, 0)
        for name, election in elections.items():
            assert (await election.leader()).value == name.encode()
            await election.release()


def test_nested_queues_are_independent(revstore_store):
    """That holds even for the names of a queue's own folders."""
    names = ["a", "a/items", "a/claims", "a/.dead", "a/items/7"]
    queues = {name: recipes.Queue(revstore_store, name) for name in names}
    for name, queue in queues.items():
        queue.put(name)
    for name, queue in queues.items():
        assert (queue.count(), queue.dead_jobs()) == (1, [])
        assert [job.value for job in queue.jobs(0)] == [name.encode()]
