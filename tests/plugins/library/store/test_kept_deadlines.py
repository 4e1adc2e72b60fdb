"""Transactions set deadlines, and recipes keep those of the keys that they rewrite."""

import pytest

from revstore import Compare, Put, Txn
from revstore.errors import LeaseNotFoundError, UsageError
from revstore.recipes import Counter, Queue
from tests.plugins.library.store.stores import make_recipe

HOUR = 3600


async def hours_left(store, key):
    lease = (await store.get(key)).lease
    return round((await store.time_to_live(lease)).ttl_s / HOUR) if lease else None


async def revoke_all(store):
    for lease in {pair.lease async for pair in store.range()} - {0}:
        await store.revoke(lease)


async def test_puts_of_a_transaction_have_their_own_ttls(store):
    """That holds in both branches, at any depth, and after their leases were revoked."""
    nested = Txn(success=[Put("c", "", ttl_s=3 * HOUR)])
    puts = [Put("a", "", ttl_s=HOUR), Put("b", ""), nested]
    never = Compare.version("a", "<", 0)
    for arguments in ([], puts), ([never], [], puts):
        await store.txn(*arguments)
        assert [await hours_left(store, key) for key in "abc"] == [1, None, 3]
        await revoke_all(store)
    with pytest.raises(LeaseNotFoundError):
        await store.txn([], [*puts, Put("d", "", lease=12345)])
    await store.txn([], puts)
    await revoke_all(store)


@pytest.mark.parametrize(
    "options",
    [
        {"ttl_s": 0},
        {"ttl_s": "1"},
        {"ttl_s": 1, "lease": 1},
        {"ttl_s": 1, "keep_lease": True},
        {"lease": 1, "keep_lease": True},
    ],
)
def test_bad_lifetimes(revstore_store, options):
    """Nothing is written or granted."""
    with pytest.raises(UsageError):
        revstore_store.txn([], [Put("a", "", ttl_s=1), Put("b", "", **options)])
    assert (revstore_store.count(), revstore_store.leases()) == (0, [])


async def test_a_counter_keeps_its_deadline_or_lease(store):
    """``ttl_s`` applies only to the call that creates it, as a rate limit needs."""
    counter = make_recipe("Counter", store, "hits")
    for _ in range(2):
        assert await counter.add(ttl_s=HOUR) == 1
        assert await counter.add() == 2
        assert await counter.add(ttl_s=5 * HOUR) == 3
        assert await hours_left(store, "hits") == 1
        await revoke_all(store)
    async with await store.lease(HOUR) as lease:
        await store.put("hits", "7", lease=lease)
        assert await counter.add() == 8
    assert await counter.get() == 0


def test_a_counter_refuses_a_fraction(revstore_store):
    """Even ``1.0`` would be stored as a text that no later call can read."""
    counter = Counter(revstore_store, "hits")
    with pytest.raises(UsageError, match="must be an integer"):
        counter.add(1.0)
    assert counter.add(-2) == -2


def test_a_job_keeps_its_deadline_among_the_dead_jobs(revstore_store):
    """It still has it after a retry."""
    store, queue = revstore_store, Queue(revstore_store, "jobs", max_attempts=1)
    queue.put("")
    (item,) = store.range(prefix="jobs/items/")
    store.put(item.key, item.value, ttl_s=HOUR)
    lease = store.get(item.key).lease
    queue.take().put_back()
    assert {pair.lease for pair in store.range(prefix="jobs/.dead/")} == {lease}
    assert queue.retry(*queue.dead_jobs())
    assert store.get(item.key).lease == lease
