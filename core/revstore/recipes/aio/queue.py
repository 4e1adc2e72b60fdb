"""Job queues; ``revstore.recipes.attempts`` describes their keys."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Generic, overload

from msgspec.structs import replace

from revstore import errors
from revstore.common import logs
from revstore.common.prefixes import prefix_end
from revstore.errors import (
    ClosedError,
    CodecError,
    OutcomeUnknown,
    UsageError,
)
from revstore.library.aio.store import AsyncBaseStore
from revstore.library.arguments import deadline_after, time_left, to_number
from revstore.library.txn import Compare, Delete, Get, Operation, Put
from revstore.library.values import KeyValue, V, W, WatchCanceled
from revstore.recipes.aio.access import (
    claim_lease,
    plain_store,
    raise_unless_compacted,
    write_once,
)
from revstore.recipes.aio.job import AsyncJob, describe_error, record_failure
from revstore.recipes.attempts import ATTEMPTS, Attempts, DeadJob, JobKeys, JobPolicy

LOG = logs.get(__name__)

BACKOFF_MAX_S = 365 * 86400
CANDIDATES = 16
"""The free jobs that a worker reads at a time, however long the queue is."""
ABANDONED = "the worker died, or lost its claim"


class AsyncQueue(Generic[V, W]):
    """A first-in, first-out job queue with at-least-once delivery::

        async for job in queue.jobs():
            async with job:
                print(job.value)

    Values go through the store's codec, if any. If a worker dies or pauses for longer
    than ``ttl_s`` (at least 2 seconds by default), another worker can claim its job.

    A failed job is retried at once, and then after ``backoff_s``, which doubles up to
    six times. After ``max_attempts``, if given, it moves to ``dead_jobs``.
    """

    def __init__(
        self,
        store: AsyncBaseStore[V, W],
        name: str,
        *,
        ttl_s: int = 10,
        max_attempts: int | None = None,
        backoff_s: float = 1.0,
    ) -> None:
        self._store = plain_store(self, store)
        self._converter = store._converter
        self._name = name
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        if max_attempts is not None:
            max_attempts = to_number(max_attempts, "max_attempts", 1)
        if not (isinstance(backoff_s, int | float) and 0 < backoff_s <= BACKOFF_MAX_S):
            raise UsageError(
                "backoff_s must be a positive number of seconds up to a year, "
                f"got {backoff_s!r}"
            )
        self._policy = JobPolicy(max_attempts, backoff_s)

    async def put(self, value: W) -> None:
        """Append a job. After OutcomeUnknown, it was appended once or not at all."""
        data = self._converter.dump(value)
        last = f"{self._name}/last"
        while True:
            pair = await self._store.get(last)
            number = int(pair.value) + 1 if pair else 1
            unchanged = Compare.mod(last, "=", pair.mod_revision if pair else 0)
            item = Put(f"{self._name}/items/{number:016}", data)
            result = await write_once(
                self._store, [unchanged], [Put(last, str(number)), item]
            )
            if result.succeeded:
                return

    async def jobs(self, timeout_s: float | None = None) -> AsyncIterator[AsyncJob[V]]:
        """Yield jobs until the store is closed or none arrives within ``timeout_s``."""
        with suppress(ClosedError):
            while (job := await self.take(timeout_s)) is not None:
                yield job

    @overload
    async def take(self, timeout_s: None = None) -> AsyncJob[V]: ...
    @overload
    async def take(self, timeout_s: float) -> AsyncJob[V] | None: ...
    async def take(self, timeout_s: float | None = None) -> AsyncJob[V] | None:
        """Wait for an unclaimed job and claim it; return None on timeout.

        A job that the codec cannot decode is logged, and counts as a failed attempt.
        """
        deadline = deadline_after(timeout_s)
        while True:
            try:
                async with self._store.watch(prefix=f"{self._name}/") as watcher:
                    while True:
                        job = await self._claim_next()
                        if job or await watcher.next_batch(time_left(deadline)) is None:
                            return job
            except WatchCanceled as canceled:
                raise_unless_compacted(canceled)
            except errors.CompactedError:
                continue  # Between two pages of a range.

    async def _claim_next(self) -> AsyncJob[V] | None:
        rows = self._store.range(prefix=f"{self._name}/claims/", keys_only=True)
        claims = {pair.key async for pair in rows}
        records = sorted(
            (key for key in claims if key.endswith(ATTEMPTS)), reverse=True
        )
        start = f"{self._name}/items/".encode()
        end = prefix_end(start)
        limit = len(claims) + CANDIDATES
        while True:
            rows = self._store.range(start=start, end=end, limit=limit, keys_only=True)
            page = [item.key async for item in rows]
            for keys in map(JobKeys, page):
                while records and records[-1] <= keys.attempts:
                    if (record := records.pop()) != keys.attempts:
                        await self._remove_orphan(record)
                if keys.claim not in claims and (job := await self._try_job(keys)):
                    return job
            if len(page) < limit:
                break
            start = page[-1] + b"\0"
        for record in records:
            await self._remove_orphan(record)
        return None

    async def _remove_orphan(self, record: bytes) -> None:
        """Workers of release 0.4 finish a job without deleting its attempts."""
        is_gone = Compare.version(JobKeys(record.removesuffix(ATTEMPTS)).item, "=", 0)
        with suppress(OutcomeUnknown):
            await self._store.txn([is_gone], [Delete(record)])

    async def _try_job(self, keys: JobKeys) -> AsyncJob[V] | None:
        """Claim a job, after recording any failure that no worker has recorded."""
        while True:
            wanted = (keys.item, keys.claim, keys.attempts)
            item, claim, record = await self._store.get_many(wanted)
            if item is None or claim is not None:
                return None
            unchanged = [
                Compare.mod(keys.item, "=", item.mod_revision),
                Compare.mod(keys.claim, "=", 0),
                Compare.mod(keys.attempts, "=", record.mod_revision if record else 0),
            ]
            attempts = Attempts.decode(record)
            if attempts.running:
                failed = attempts.failed(ABANDONED)
            else:
                try:
                    decoded = self._converter.load(item)
                except CodecError as error:
                    LOG.warn(f"skipping a job: {error}")
                    failed = attempts.started().failed(describe_error(error))
                else:
                    return await self._claim(decoded, attempts.started(), unchanged)
            with suppress(OutcomeUnknown):  # The next read shows the outcome.
                await record_failure(self._store, keys, failed, self._policy, unchanged)

    async def _claim(
        self, item: KeyValue[V], attempts: Attempts, unchanged: Sequence[Compare]
    ) -> AsyncJob[V] | None:
        keys = JobKeys(item.key)
        # Don't renew the lease yet: the claim must expire if the caller is interrupted.
        lease = await claim_lease(self._store, self._ttl_s)
        job = AsyncJob(self._store, item, keys.claim, lease, attempts, self._policy)
        # The attempt is counted first, because the job may kill its worker.
        writes = [Put(keys.claim, b"", lease), Put(keys.attempts, attempts.encode())]
        claimed = False
        try:
            claimed = (await write_once(self._store, unchanged, writes)).succeeded
        except OutcomeUnknown:
            claimed = (await self._store.txn([job.holds])).succeeded
        finally:
            if not claimed:
                await job._release()
        return job if claimed else None

    async def count(self) -> int:
        """Return the number of jobs that wait, run or back off."""
        # A follower may answer an empty transaction with an old revision.
        any_read = [Get(f"{self._name}/last")]
        while True:
            view = self._store.at((await self._store.txn([], any_read)).revision)
            with suppress(errors.CompactedError):
                items = await view.count(prefix=f"{self._name}/items/")
                return items - await view.count(prefix=f"{self._name}/.parked/")

    async def dead_jobs(self) -> list[DeadJob[V]]:
        """Return the jobs that have used up their attempts, in the queue's order."""
        rows = self._store.range(prefix=f"{self._name}/.dead/")
        pairs = {pair.key: pair async for pair in rows}
        jobs = [
            self._dead_job(item, pairs.get(key + ATTEMPTS))
            for key, item in pairs.items()
            if not key.endswith(ATTEMPTS)
        ]
        jobs += [
            self._dead_job(replace(record, value=item.value), record)
            async for record in self._store.range(prefix=f"{self._name}/.parked/")
            if (item := await self._store.get(JobKeys(record.key).item))
        ]
        return sorted(jobs, key=lambda job: JobKeys(job.item.key).item)

    def _dead_job(self, item: KeyValue, record: KeyValue | None) -> DeadJob[V]:
        attempts = Attempts.decode(record)
        return DeadJob(item, attempts.count, attempts.last_error, self._converter)

    async def retry(self, job: DeadJob[V]) -> bool:
        """Return a dead job to its old place in the queue, with no attempts.

        Returns False if it was retried or discarded in the meantime.
        """
        keys = self._dead_keys(job)
        if job.item.key == keys.parked:
            return await self._remove_dead(job, Delete(keys.claim))
        return await self._remove_dead(job, Put(keys.item, job.item.value))

    async def discard(self, job: DeadJob[V]) -> bool:
        """Delete a dead job; return False if it was retried or discarded already."""
        keys = self._dead_keys(job)
        if job.item.key == keys.parked:
            return await self._remove_dead(job, Delete(keys.claim), Delete(keys.item))
        return await self._remove_dead(job)

    def _dead_keys(self, job: object) -> JobKeys:
        folders = f"{self._name}/.dead/".encode(), f"{self._name}/.parked/".encode()
        if not isinstance(job, DeadJob) or not job.item.key.startswith(folders):
            raise UsageError(f"expected one of this queue's dead_jobs(), got {job!r}")
        return JobKeys(job.item.key)

    async def _remove_dead(self, job: DeadJob[V], *writes: Operation) -> bool:
        unchanged = Compare.mod(job.item.key, "=", job.item.mod_revision)
        remove = Delete(prefix=job.item.key)
        return (await write_once(self._store, [unchanged], [remove, *writes])).succeeded
