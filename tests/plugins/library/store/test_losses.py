"""``lost`` after every kind of end, and waiters that lose their place."""

import asyncio
from unittest.mock import patch

import pytest

import revstore
from revstore.errors import JobLostError, LeaseNotFoundError
from revstore.recipes import Lock, LockLostError
from tests.plugins.library.store.stores import make_recipe
from tests.support.process import wait_for

HOUR = 3600
"""With this TTL, no renewal can be what reports a loss."""


@pytest.fixture(autouse=True)
def short_checks(monkeypatch):
    monkeypatch.setattr("revstore_library.client.claim_watch.FIRST_CHECK_S", 0.001)
    monkeypatch.setattr("revstore_library.embedded.feeds.CLAIM_CHECK_S", 0.001)
    for api in ("aio", "sync"):
        monkeypatch.setattr(
            f"revstore_library.store.recipes.{api}.contender.LOSS_CHECK_S", 0.01
        )


async def wait_until_lost(claim):
    await asyncio.to_thread(wait_for, lambda: claim.lost, "the loss")


async def test_a_lease_is_lost_after_any_end_that_it_can_know_of(store):
    """That holds with and without renewals, and outlasts ``release``."""
    connection = getattr(store, "inner", store)._connection

    def unnoticed(ask):
        async def end(lease):
            with patch.object(connection.known_leases, "note_ended"):
                await store.revoke(lease)
            await ask(lease)

        return end

    async def attach(lease):
        with pytest.raises(LeaseNotFoundError):
            await store.put("k", "", lease=lease)

    ends = [
        lambda lease: lease.revoke(),
        lambda lease: lease.__aexit__(None, None, None),
        lambda lease: store.revoke(lease.id),
        unnoticed(lambda lease: lease.keep_alive()),
        unnoticed(store.keep_alive),
        unnoticed(store.time_to_live),
        unnoticed(attach),
    ]
    for keep in (False, True):
        for end in ends:
            lease = await store.lease(HOUR, keep=keep)
            assert not lease.lost
            await end(lease)
            assert lease.lost
            lease.release()
            assert "revoked" in await lease.wait_lost()


async def test_a_lease_without_renewals_is_lost_after_its_ttl(store):
    """The TTL counts from the last renewal, however that was sent."""
    connection = getattr(store, "inner", store)._connection
    start = connection.clock()
    plain, released = await store.lease(HOUR), await store.lease(HOUR, keep=True)
    released.release()
    with patch.object(connection, "clock", return_value=start + HOUR - 1):
        assert (plain.lost, released.lost) == (False, False)
        await store.keep_alive(plain.id)
    with patch.object(connection, "clock", return_value=start + 1.5 * HOUR):
        assert (plain.lost, released.lost) == (False, True)
    await plain.revoke()
    await released.revoke()


async def test_a_revocation_wakes_a_waiter(store):
    """No renewal is left that could report it."""
    lease = await store.lease(HOUR, keep=True)
    waiting = asyncio.create_task(lease.wait_lost())
    await store.count()
    await lease.revoke()
    assert "revoked" in await waiting


async def test_everything_is_lost_after_close(store):
    """Nothing is renewed any longer."""
    queue, lock = make_recipe("Queue", store, "jobs"), make_recipe("Lock", store, "a")
    for _ in range(2):
        await queue.put("")
    await lock.acquire()
    things = [
        lock,
        await make_recipe("Election", store, "b").lead(""),
        await (await queue.take()).__aenter__(),
        await queue.take(),
        await store.lease(10),
        await store.lease(10, keep=True),
    ]
    assert not any(thing.lost for thing in things)
    await store.close()
    assert all(thing.lost for thing in things)


async def test_a_holder_learns_that_its_key_is_gone(store):
    """A new value is no loss, but a key without its lease is."""
    election = make_recipe("Election", store, "job", ttl_s=HOUR)
    queue = make_recipe("Queue", store, "jobs", ttl_s=HOUR)
    await queue.put("")
    job = await (await queue.take()).__aenter__()
    for remove in (store.delete, lambda key: store.put(key, "")):
        held = await election.lead("first")
        pair = await election.leader()
        await store.put(pair.key, "second", lease=pair.lease)
        assert not await election.campaign("other", 0.02)
        assert (held.lost, job.lost) == (False, False)
        await remove(pair.key)
        await wait_until_lost(held)
        with pytest.raises(LockLostError):
            await held.release()
    await store.delete(job.holds.key)
    await wait_until_lost(job)
    with pytest.raises(JobLostError):
        await job.done()
    async with await queue.take() as job:
        assert not job.lost
    assert job.lost


async def test_a_waiter_enters_again(store):
    """It has a new key while the leader still leads, and then wins with its value."""
    election = make_recipe("Election", store, "job", ttl_s=HOUR)
    leader = await election.lead("first")
    waiting = asyncio.create_task(election.lead("standby"))

    async def next_key(revision):
        async with store.watch(
            prefix="job/", start_revision=revision + 1, deletes=False
        ) as watcher:
            return (await watcher.next_event()).kv

    pair = await next_key(leader.fence)
    await store.revoke(pair.lease)
    pair = await next_key(pair.create_revision)
    await store.delete(pair.key)
    last = await next_key(pair.create_revision)
    assert (await store.time_to_live(pair.lease)).ttl_s == -1
    await leader.release()
    async with await waiting as held:
        assert (await election.leader()).value == b"standby"
        assert (held.fence, held.lost) == (last.create_revision, False)


def test_a_lease_may_end_before_the_key_is_written(revstore_store):
    """The caller was paused just after the grant."""
    store, put = revstore_store, revstore.Store.txn
    revoked = []

    def revoke_first(*arguments):
        if not revoked:
            revoked.extend(store.leases())
            store.revoke(*revoked)
        return put(*arguments)

    with patch.object(revstore.Store, "txn", revoke_first), Lock(store, "job") as lock:
        assert store.txn([lock.holds])
    assert (len(revoked), store.leases()) == (1, [])
