"""``store.lease`` is a coroutine that also works directly in ``async with``."""

import asyncio
import inspect
from unittest.mock import create_autospec

import pytest

import revstore.aio


@pytest.fixture(params=["embedded", pytest.param("client", marks=pytest.mark.slow)])
def store(request):
    if request.param == "embedded":
        return revstore.aio.open(":memory:")
    return revstore.aio.connect(request.getfixturevalue("server_urls")["http"])


async def test_block_revokes_the_lease(store):
    """The keys are gone after the block, with or without await, even after an error."""
    async with store.lease(60, keep=True) as lease:
        await store.put("leased", "1", lease=lease)
    assert await store.get("leased") is None
    async with await store.lease(60) as lease:
        await store.put("leased", "2", lease=lease)
    assert await store.get("leased") is None

    async def fail():
        async with store.lease(60) as lease:
            await store.put("leased", "3", lease=lease)
            raise KeyError

    with pytest.raises(KeyError):
        await fail()
    assert await store.get("leased") is None


async def test_call_is_still_a_coroutine(store):
    """Tasks, ``gather`` and ``wait_for`` accept it, and an unstarted call grants nothing."""
    before = await store.leases()
    task = asyncio.create_task(store.lease(60))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await store.leases() == before
    leases = [
        await asyncio.create_task(store.lease(60)),
        await asyncio.wait_for(store.lease(60), 1000),
        *await asyncio.gather(store.lease(60), store.lease(60)),
    ]
    assert set(await store.leases()) - set(before) == {x.id for x in leases}
    for lease in leases:
        await lease.revoke()
    assert inspect.iscoroutinefunction(store.lease)


async def test_mocks_see_a_coroutine_method():
    """Applications that mock a store can still await its methods."""
    mock = create_autospec(revstore.aio.AsyncStore, instance=True)
    await mock.lease(10)
    await mock.delete("a")
    mock.lease.assert_awaited_once_with(10)
