# Generated from revstore/recipes/aio.py by tests.tools.make_sync; do not edit.
"""Counters, locks, elections and queues (synchronous API)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Generic, Self, overload

from revstore import errors
from revstore.errors import ClosedError, JobLostError, Unavailable, UsageError
from revstore.library.arguments import deadline_after, time_left, to_number
from revstore.library.sync.lease import Lease
from revstore.library.sync.store import BaseStore, Store
from revstore.library.txn import Compare, Delete, Operation, Put
from revstore.library.values import KeyValue, V, W, WatchCanceled


def _restart_revision(canceled: WatchCanceled) -> int:
    """Return the revision to resume from after a compaction; re-raise other errors."""
    if not canceled.compact_revision:
        # Raise the cause: the watch is an implementation detail of the recipe.
        raise canceled.__cause__ or canceled
    return canceled.compact_revision


def _plain_store(recipe: object, store: BaseStore[Any, Any]) -> Store:
    """Strip the store's codec; raise UsageError on a sync/async mismatch."""
    if isinstance(store, BaseStore):
        return store.plain
    name = type(recipe).__name__
    other = name[5:] if name.startswith("Async") else f"Async{name}"
    raise UsageError(f"{name} cannot use {store!r}; use revstore.recipes.{other}")


class Counter:
    """A counter that multiple processes can safely update."""

    def __init__(self, store: BaseStore[Any, Any], key: str) -> None:
        self._store = _plain_store(self, store)
        self._key = key

    def get(self) -> int:
        """Return the current value; 0 before the first ``add``."""
        pair = self._store.get(self._key)
        return int(pair.value) if pair else 0

    def add(self, amount: int = 1) -> int:
        """Add to the counter and return the new value."""
        while True:
            pair = self._store.get(self._key)
            revision = pair.mod_revision if pair else 0
            number = (int(pair.value) if pair else 0) + amount
            if self._store.replace(self._key, str(number), if_revision=revision):
                return number


class Lock:
    """A distributed lock that is released when its holder dies; a context manager.

    Compatible with etcd's client libraries and ``etcdctl lock``: each contender creates
    a key under the lock's name, and the oldest key holds the lock.

    A paused holder may resume after its lease has expired, so guard writes with the
    ``holds`` condition, or pass ``fence`` to the system you are writing to.
    """

    def __init__(
        self, store: BaseStore[Any, Any], name: str, *, ttl_s: int = 10
    ) -> None:
        self._store = _plain_store(self, store)
        self._prefix = f"{name}/"
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._lease: Lease | None = None
        self._holds: Compare | None = None
        self.fence = 0
        """The fencing token: a revision that increases with each new holder."""

    def acquire(self, timeout_s: float | None = None) -> bool:
        """Wait for the lock; return False on timeout.

        Raises:
            UsageError: this object is already holding or waiting for the lock.
            Unavailable: the lease expired while waiting.
        """
        return self._acquire("", deadline_after(timeout_s))

    def _acquire(self, value: str | bytes, deadline: float | None) -> bool:
        if self._lease is not None:
            raise UsageError("this object is already holding or waiting for the lock")
        lease = self._lease = self._store.lease(self._ttl_s, keep=True)
        try:
            key = f"{self._prefix}{lease.id:x}"
            fence = (self._store.put(key, value, lease=lease)).revision
            keys = self._store.at(fence).range(prefix=self._prefix, keys_only=True)
            older = [pair for pair in keys if pair.create_revision < fence]
            for pair in older:
                if not self._wait_deleted(pair, fence + 1, deadline):
                    return False
            holds = Compare.create(key, "=", fence)
            if not (self._store.txn([holds])).succeeded:
                raise Unavailable("the lease expired while waiting for the lock")
            self.fence, self._holds = fence, holds
            return True
        finally:
            if self._holds is None:
                self.release()

    def _wait_deleted(self, pair: KeyValue, since: int, deadline: float | None) -> bool:
        """Wait until a key that existed before revision ``since`` has been deleted."""
        while True:
            watcher = self._store.watch(pair.key, start_revision=since, puts=False)
            with watcher:
                try:
                    return watcher.next_event(time_left(deadline)) is not None
                except WatchCanceled as canceled:
                    since = _restart_revision(canceled)
            # The delete event may have been compacted.
            exists = Compare.create(pair.key, "=", pair.create_revision)
            if not (self._store.txn([exists])).succeeded:
                return True

    @property
    def holds(self) -> Compare:
        """A condition that is true while the lock is held. Raises: UsageError."""
        if self._holds is None:
            raise UsageError("this object does not hold the lock; acquire it first")
        return self._holds

    @property
    def lost(self) -> bool:
        """True if this object is known not to hold the lock."""
        return self._holds is None or self._lease is None or self._lease.lost

    def release(self) -> None:
        """Release the lock. Idempotent."""
        self._holds = None
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(errors.LeaseNotFoundError):
                lease.revoke()

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Election(Lock):
    """Leader election: a lock whose holder publishes a value."""

    def campaign(self, value: str | bytes, timeout_s: float | None = None) -> bool:
        """Wait to become the leader; return False on timeout."""
        return self._acquire(value, deadline_after(timeout_s))

    def leader(self) -> KeyValue | None:
        """Return the leader's pair; its ``create_revision`` is the fencing token."""
        rows = self._store.range(prefix=self._prefix)
        candidates = list(rows)
        return min(candidates, key=lambda pair: pair.create_revision, default=None)


class Job(Generic[V]):
    """A job that this worker has claimed. Do the work in its with block.

    Leaving the block normally removes the job from the queue. Other workers can claim
    it immediately after an exception, or after ``ttl_s`` if this worker dies. The claim
    is renewed only inside the block. Reusing a finished job raises UsageError.
    """

    def __init__(
        self, store: Store, item: KeyValue[V], claim: str, lease: Lease
    ) -> None:
        self._store = store
        self._claim = claim
        self._lease = lease
        self._finished = False
        self.item = item
        self.value = item.value
        self.holds = Compare.lease(claim, "=", lease.id)
        """A transaction condition that is true while this worker owns the job."""

    def done(self, *writes: Operation[bytes | str]) -> None:
        """Remove the job from the queue before the block ends.

        ``writes`` are part of the same transaction, so they take effect exactly once.
        Their values are bytes or str, since results rarely share the job's type.

        Raises:
            JobLostError: the claim expired, so another worker may also run the job.
        """
        self._check_running()
        self._finished = True
        remove = [Delete(self.item.key), Delete(self._claim)]
        try:
            result = self._store.txn([self.holds], [*remove, *writes])
        finally:
            self._release()
        if not result.succeeded:
            raise JobLostError(self.item.key)

    def put_back(self) -> None:
        """Return the job to the queue, so that another worker can take it."""
        self._check_running()
        self._finished = True
        self._release()

    def _check_running(self) -> None:
        if self._finished:
            raise UsageError(f"job {self.item.key!r} was already completed or put back")

    def _release(self) -> None:
        # If the connection is lost, the claim expires.
        with suppress(errors.LeaseNotFoundError, Unavailable):
            self._lease.revoke()

    def __enter__(self) -> Self:
        self._check_running()
        if not self._lease.keep_alive():
            raise JobLostError(self.item.key)
        self._lease.keep()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if not self._finished:
            (self.done() if kind is None else self.put_back())

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.item.key!r} {self.value!r}>"


class Queue(Generic[V, W]):
    """A first-in, first-out job queue with at-least-once delivery::

        for job in queue.jobs():
            with job:
                print(job.value)

    Values go through the store's codec, if any. If a worker dies or pauses for longer
    than ``ttl_s`` (at least 2 seconds by default), another worker can claim its job.
    """

    def __init__(self, store: BaseStore[V, W], name: str, *, ttl_s: int = 10) -> None:
        self._store = _plain_store(self, store)
        self._converter = store._converter
        self._name = name
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)

    def put(self, value: W) -> None:
        """Append a job."""
        data = self._converter.dump(value)
        last = f"{self._name}/last"
        while True:
            pair = self._store.get(last)
            number = int(pair.value) + 1 if pair else 1
            unchanged = Compare.mod(last, "=", pair.mod_revision if pair else 0)
            item = Put(f"{self._name}/items/{number:016}", data)
            result = self._store.txn([unchanged], [Put(last, str(number)), item])
            if result.succeeded:
                return

    def jobs(self, timeout_s: float | None = None) -> Iterator[Job[V]]:
        """Yield jobs until the store is closed or none arrives within ``timeout_s``."""
        with suppress(ClosedError):
            while (job := self.take(timeout_s)) is not None:
                yield job

    @overload
    def take(self, timeout_s: None = None) -> Job[V]: ...
    @overload
    def take(self, timeout_s: float) -> Job[V] | None: ...
    def take(self, timeout_s: float | None = None) -> Job[V] | None:
        """Wait for an unclaimed job and claim it; return None on timeout.

        Raises:
            CodecError: the codec cannot decode the job; it stays in the queue.
        """
        deadline = deadline_after(timeout_s)
        while True:
            try:
                with self._store.watch(prefix=f"{self._name}/") as watcher:
                    while True:
                        job = self._claim_next()
                        if job or watcher.next_batch(time_left(deadline)) is None:
                            return job
            except WatchCanceled as canceled:
                _restart_revision(canceled)

    def _claim_next(self) -> Job[V] | None:
        with self._store.range(prefix=f"{self._name}/items/") as items:
            for item in items:
                if (job := self._try_claim(item)) is not None:
                    return job
        return None

    def _try_claim(self, item: KeyValue) -> Job[V] | None:
        claim = f"{self._name}/claims/{item.key.decode().rpartition('/')[2]}"
        if self._store.get(claim) is not None:
            return None
        value = self._converter.load(item)
        # Don't renew the lease yet: the claim must expire if the caller is interrupted.
        lease = self._store.lease(self._ttl_s)
        job = Job(self._store, value, claim, lease)
        free = [Compare.create(claim, "=", 0), Compare.version(item.key, ">", 0)]
        claimed = False
        try:
            claimed = (self._store.txn(free, [Put(claim, "", lease)])).succeeded
            return job if claimed else None
        finally:
            if not claimed:
                job.put_back()

    def count(self) -> int:
        """Return the number of unfinished jobs."""
        return self._store.count(prefix=f"{self._name}/items/")
