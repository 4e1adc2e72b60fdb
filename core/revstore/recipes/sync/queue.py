# Generated from revstore/recipes/aio/queue.py by tests.tools.make_sync; do not edit.
"""Job queues; ``revstore.recipes.attempts`` describes their keys."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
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
from revstore.library.arguments import deadline_after, time_left, to_number
from revstore.library.sync.store import BaseStore
from revstore.library.txn import Compare, Delete, Get, Operation, Put
from revstore.library.values import KeyValue, V, W, WatchCanceled
from revstore.recipes.attempts import ATTEMPTS, Attempts, DeadJob, JobKeys, JobPolicy
from revstore.recipes.sync.access import (
    claim_lease,
    plain_store,
    raise_unless_compacted,
    write_once,
)
from revstore.recipes.sync.job import Job, describe_error, record_failure

LOG = logs.get(__name__)

BACKOFF_MAX_S = 365 * 86400
CANDIDATES = 16
"""The free jobs that a worker reads at a time, however long the queue is."""
ABANDONED = "the worker died, or lost its claim"


class Queue(Generic[V, W]):
    """A first-in, first-out job queue with at-least-once delivery::

        for job in queue.jobs():
            with job:
                print(job.value)

    Values go through the store's codec, if any. If a worker dies or pauses for longer
    than ``ttl_s`` (at least 2 seconds by default), another worker can claim its job.

    A failed job is retried at once, and then after ``backoff_s``, which doubles up to
    six times. After ``max_attempts``, if given, it moves to ``dead_jobs``.
    """

    def __init__(
        self,
        store: BaseStore[V, W],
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

    def put(self, value: W) -> None:
        """Append a job. After OutcomeUnknown, it was appended once or not at all."""
        data = self._converter.dump(value)
        last = f"{self._name}/last"
        while True:
            pair = self._store.get(last)
            number = int(pair.value) + 1 if pair else 1
            unchanged = Compare.mod(last, "=", pair.mod_revision if pair else 0)
            item = Put(f"{self._name}/items/{number:016}", data)
            result = write_once(
                self._store, [unchanged], [Put(last, str(number)), item]
            )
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

        A job that the codec cannot decode is logged, and counts as a failed attempt.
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
                raise_unless_compacted(canceled)
            except errors.CompactedError:
                continue  # Between two pages of a range.

    def _claim_next(self) -> Job[V] | None:
        rows = self._store.range(prefix=f"{self._name}/claims/", keys_only=True)
        claims = {pair.key for pair in rows}
        records = sorted(
            (key for key in claims if key.endswith(ATTEMPTS)), reverse=True
        )
        start = f"{self._name}/items/".encode()
        end = prefix_end(start)
        limit = len(claims) + CANDIDATES
        while True:
            rows = self._store.range(start=start, end=end, limit=limit, keys_only=True)
            page = [item.key for item in rows]
            for keys in map(JobKeys, page):
                while records and records[-1] <= keys.attempts:
                    if (record := records.pop()) != keys.attempts:
                        self._remove_orphan(record)
                if keys.claim not in claims and (job := self._try_job(keys)):
                    return job
            if len(page) < limit:
                break
            start = page[-1] + b"\0"
        for record in records:
            self._remove_orphan(record)
        return None

    def _remove_orphan(self, record: bytes) -> None:
        """Workers of release 0.4 finish a job without deleting its attempts."""
        is_gone = Compare.version(JobKeys(record.removesuffix(ATTEMPTS)).item, "=", 0)
        with suppress(OutcomeUnknown):
            self._store.txn([is_gone], [Delete(record)])

    def _try_job(self, keys: JobKeys) -> Job[V] | None:
        """Claim a job, after recording any failure that no worker has recorded."""
        while True:
            wanted = (keys.item, keys.claim, keys.attempts)
            item, claim, record = self._store.get_many(wanted)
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
                    return self._claim(decoded, attempts.started(), unchanged)
            with suppress(OutcomeUnknown):  # The next read shows the outcome.
                record_failure(self._store, keys, failed, self._policy, unchanged)

    def _claim(
        self, item: KeyValue[V], attempts: Attempts, unchanged: Sequence[Compare]
    ) -> Job[V] | None:
        keys = JobKeys(item.key)
        # Don't renew the lease yet: the claim must expire if the caller is interrupted.
        lease = claim_lease(self._store, self._ttl_s)
        job = Job(self._store, item, keys.claim, lease, attempts, self._policy)
        # The attempt is counted first, because the job may kill its worker.
        writes = [Put(keys.claim, b"", lease), Put(keys.attempts, attempts.encode())]
        claimed = False
        try:
            claimed = (write_once(self._store, unchanged, writes)).succeeded
        except OutcomeUnknown:
            claimed = (self._store.txn([job.holds])).succeeded
        finally:
            if not claimed:
                job._release()
        return job if claimed else None

    def count(self) -> int:
        """Return the number of jobs that wait, run or back off."""
        # A follower may answer an empty transaction with an old revision.
        any_read = [Get(f"{self._name}/last")]
        while True:
            view = self._store.at((self._store.txn([], any_read)).revision)
            with suppress(errors.CompactedError):
                items = view.count(prefix=f"{self._name}/items/")
                return items - view.count(prefix=f"{self._name}/.parked/")

    def dead_jobs(self) -> list[DeadJob[V]]:
        """Return the jobs that have used up their attempts, in the queue's order."""
        rows = self._store.range(prefix=f"{self._name}/.dead/")
        pairs = {pair.key: pair for pair in rows}
        jobs = [
            self._dead_job(item, pairs.get(key + ATTEMPTS))
            for key, item in pairs.items()
            if not key.endswith(ATTEMPTS)
        ]
        jobs += [
            self._dead_job(replace(record, value=item.value), record)
            for record in self._store.range(prefix=f"{self._name}/.parked/")
            if (item := self._store.get(JobKeys(record.key).item))
        ]
        return sorted(jobs, key=lambda job: JobKeys(job.item.key).item)

    def _dead_job(self, item: KeyValue, record: KeyValue | None) -> DeadJob[V]:
        attempts = Attempts.decode(record)
        return DeadJob(item, attempts.count, attempts.last_error, self._converter)

    def retry(self, job: DeadJob[V]) -> bool:
        """Return a dead job to its old place in the queue, with no attempts.

        Returns False if it was retried or discarded in the meantime.
        """
        keys = self._dead_keys(job)
        if job.item.key == keys.parked:
            return self._remove_dead(job, Delete(keys.claim))
        return self._remove_dead(job, Put(keys.item, job.item.value))

    def discard(self, job: DeadJob[V]) -> bool:
        """Delete a dead job; return False if it was retried or discarded already."""
        keys = self._dead_keys(job)
        if job.item.key == keys.parked:
            return self._remove_dead(job, Delete(keys.claim), Delete(keys.item))
        return self._remove_dead(job)

    def _dead_keys(self, job: object) -> JobKeys:
        folders = f"{self._name}/.dead/".encode(), f"{self._name}/.parked/".encode()
        if not isinstance(job, DeadJob) or not job.item.key.startswith(folders):
            raise UsageError(f"expected one of this queue's dead_jobs(), got {job!r}")
        return JobKeys(job.item.key)

    def _remove_dead(self, job: DeadJob[V], *writes: Operation) -> bool:
        unchanged = Compare.mod(job.item.key, "=", job.item.mod_revision)
        remove = Delete(prefix=job.item.key)
        return (write_once(self._store, [unchanged], [remove, *writes])).succeeded
