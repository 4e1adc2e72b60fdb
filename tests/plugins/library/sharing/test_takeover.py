"""What the other processes see when the owner exits, is killed or is suspended."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

import revstore
from revstore import errors
from revstore.recipes import Lock
from tests.plugins.library.sharing.opening import shared
from tests.support.process import wait_for
from tests.support.sharer import Sharer

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("end", [Sharer.exit, Sharer.kill])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_watches_and_locks_survive(tmp_path, backend, end, monkeypatch):
    """That includes an idle watch whose start was compacted, before and afterwards."""
    monkeypatch.setattr("revstore_library.client.watch.ADVANCE_S", 3600)
    with Sharer(tmp_path, backend=backend) as owner, shared(tmp_path) as store:
        with store.watch("idle") as watcher, Lock(store, "lock"):
            owner.evaluate("[store.put('a', '').revision for _ in range(3)]")
            owner.evaluate("store.compact()")
            while watcher.revision < store.revision:
                assert watcher.next_batch(0.01) is None
            end(owner)
            for _ in range(3):
                store.put("a", "")
            store.compact()
            store.put("idle", "seen")
            assert watcher.next_event().value == b"seen"
            assert store.is_owner
            assert store.count(prefix="lock/") == 1
        assert store.get("a").version == 6


def test_no_call_fails_at_an_orderly_exit(tmp_path):
    """Each write is applied once, over blocking links and over the shared connection."""
    is_done = Event()

    def write(store):
        count = 0
        while not is_done.is_set():
            store.put("count", bytes(100_000 if count % 50 == 0 else 1))
            count += 1
        return count

    owner = shared(tmp_path)
    with shared(tmp_path, call_timeout_s=60) as store, ThreadPoolExecutor(12) as pool:
        store._connection.shell._try_lock = lambda: False  # It stays attached.
        writers = [pool.submit(write, store) for _ in range(12)]
        try:
            for _ in range(20):
                owner.close()
                owner = shared(tmp_path)
                with owner.watch("count") as watcher:
                    watcher.next_event(60)
        finally:
            is_done.set()
        with owner:
            total = sum(writer.result() for writer in writers)
            assert store.get("count").version == total


def test_frozen_owner_is_named_and_not_replaced(tmp_path):
    """Every kind of call times out, and a lease outlasts its TTL meanwhile."""

    async def put_async():
        await other.put("a", "2")

    with Sharer(tmp_path) as owner, shared(tmp_path, call_timeout_s=2) as store:
        other = asyncio.run(revstore.aio.open(tmp_path, shared=True, call_timeout_s=2))
        asyncio.run(put_async())
        lease = store.lease(2, keep=True)
        owner.freeze()
        named = f"pid {owner.pid}"
        with pytest.raises(revstore.OutcomeUnknown, match=named):
            store.put("a", "1")
        with ThreadPoolExecutor(8) as pool:
            write = pool.submit(asyncio.run, put_async())
            for call in [
                pool.submit(store.get, "a"),
                pool.submit(store.watch, "a"),
                pool.submit(store.hash_kv),
                pool.submit(store.backup, tmp_path / "backup"),
                pool.submit(lease.keep_alive),
                pool.submit(shared, tmp_path, call_timeout_s=1),
            ]:
                with pytest.raises(errors.Unavailable, match=named):
                    call.result()
            with pytest.raises(revstore.OutcomeUnknown, match=named):
                write.result()
        assert not store.is_owner
        owner.resume()
        assert lease.keep_alive()
        assert not lease.lost
        asyncio.run(other.close())


def test_handover_keeps_a_leases_deadline(tmp_path):
    """Replacing workers must not keep a dead one's locks. Reopening restarts the TTL."""
    with shared(tmp_path) as first, shared(tmp_path) as second:
        lease = first.lease(9000)
        first.run(lambda replica: replica.lessor.shorten({lease.id: 600}))
        first.close()
        assert 0 < second.time_to_live(lease).ttl_s <= 600
    with shared(tmp_path) as store:
        assert store.time_to_live(lease).ttl_s > 600


def test_failed_owner_hands_over(tmp_path):
    """Its own calls fail, as in an unshared store."""
    with shared(tmp_path) as first, shared(tmp_path) as second:
        second.put("a", "1")
        first.run(lambda replica: replica.fail(errors.StorageError("a bad disk")))
        wait_for(lambda: second.is_owner, "the takeover")
        assert second.get("a").value == b"1"
        with pytest.raises(errors.PoisonedError, match="a bad disk"):
            first.get("a")
