# Generated from revstore_library/store/recipes/aio/queue.py by tests.tools.make_sync; do not edit.
"""Job queues; ``revstore_library.store.recipes.attempts`` describes their keys."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Generic, overload

from msgspec.structs import replace

from revstore import errors
from revstore.errors import ClosedError, CodecError, UsageError
from revstore_library.store.arguments import deadline_after, time_left, to_number
from revstore_library.store.recipes.attempts import (
    ATTEMPTS,
    Attempts,
    DeadJob,
    JobKeys,
    JobPolicy,
    QueueKeys,
)
from revstore_library.store.recipes.queue_hints import hints_for
from revstore_library.store.recipes.sync.access import plain_store, write_once
from revstore_library.store.recipes.sync.claimer import Claimer
from revstore_library.store.recipes.sync.idle_worker import IdleWorker
from revstore_library.store.recipes.sync.job import Job
from revstore_library.store.recipes.sync.search import Search
from revstore_library.store.sync.store import BaseStore
from revstore_library.store.ttl_leases import is_ttl_lease
from revstore_library.store.txn import Compare, Delete, Get, Operation, Put
from revstore_library.store.values import Key, KeyValue, V, W, to_key

BACKOFF_MAX_S = 365 * 86400
CANDIDATES = 16
"""The free jobs that a worker reads at a time, however long the queue is."""
RETRY_CHECK_S = 1.0
"""``jobs`` checks this often whether another worker has done the retry it waits for."""
FORMER_CHECK_S = 2.0
"""An idle worker looks this often for jobs under the former spelling of its name."""


class Queue(Generic[V, W]):
    """A first-in, first-out job queue with at-least-once delivery::

        for job in queue.jobs():
            with job:
                print(job.value)

    Values go through the store's codec, if any. If a worker dies or pauses for longer
    than ``ttl_s`` (at least 2 seconds by default), another worker can claim its job.

    A failed job is retried at once, and then after ``backoff_s`` (by default 1), which
    doubles up to six times. After ``max_attempts``, if given, it moves to ``dead_jobs``.
    """

    def __init__(
        self,
        store: BaseStore[V, W],
        name: Key,
        *,
        ttl_s: int = 10,
        max_attempts: int | None = None,
        backoff_s: float | None = None,
    ) -> None:
        self._store = plain_store(self, store)
        self._converter = store._converter
        self._keys = QueueKeys(to_key(name))
        # An old store may hold jobs under the name's text, such as "b'jobs'".
        printed = QueueKeys(format(name).encode())
        self._former = None if printed.prefix == self._keys.prefix else printed
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        if max_attempts is not None:
            max_attempts = to_number(max_attempts, "max_attempts", 1)
        if backoff_s is None:
            self._policy = JobPolicy(max_attempts)
        elif isinstance(backoff_s, int | float) and 0 < backoff_s <= BACKOFF_MAX_S:
            self._policy = JobPolicy(max_attempts, backoff_s, is_explicit=True)
        else:
            raise UsageError(
                "backoff_s must be a positive number of seconds up to a year, "
                f"got {backoff_s!r}"
            )

    def _spellings(self) -> list[QueueKeys]:
        """Return the places that may have jobs, the one with the older jobs first."""
        if (former := self._former) is not None:
            try:
                rows = self._store.range(prefix=former.prefix, limit=1, keys_only=True)
                if list(rows):
                    return [former, self._keys]
            except errors.ApiError as error:
                if error != errors.PERMISSION_DENIED:
                    raise
                self._former = None  # This user has never had jobs there.
        return [self._keys]

    def put(self, value: W) -> None:
        """Append a job. After OutcomeUnknown, it was appended once or not at all."""
        data = self._converter.dump(value)
        last = self._keys.last
        while True:
            pair = self._store.get(last)
            number = int(pair.value) + 1 if pair else 1
            unchanged = Compare.mod(last, "=", pair.mod_revision if pair else 0)
            item = Put(self._keys.item(number), data)
            result = write_once(
                self._store, [unchanged], [Put(last, str(number)), item]
            )
            if result.succeeded:
                return

    def jobs(self, timeout_s: float | None = None) -> Iterator[Job[V]]:
        """Yield jobs until the store is closed or none arrives within ``timeout_s``.

        Without an explicit ``backoff_s``, it also waits for the retries of failed jobs
        that it can decode.
        """
        wait_s = timeout_s
        with suppress(ClosedError):
            while True:
                if (job := self.take(wait_s)) is not None:
                    yield job
                    wait_s = timeout_s
                elif self._has_default_back_off():
                    wait_s = RETRY_CHECK_S
                else:
                    return

    def _has_default_back_off(self) -> bool:
        """Return whether a job is held up only by a back-off that no program has set."""
        if self._policy.is_explicit:
            return False
        queues = self._spellings()
        found = [self._find_default_back_off(queue) for queue in queues]
        return any(found)

    def _find_default_back_off(self, queue: QueueKeys) -> bool:
        while True:
            rows = self._store.range(prefix=queue.claims)
            with suppress(errors.CompactedError):  # Between two pages.
                with rows:
                    for record in rows:
                        if self._is_default_back_off(record):
                            return True
                return False

    def _is_default_back_off(self, record: KeyValue) -> bool:
        if not record.key.endswith(ATTEMPTS):
            return False
        attempts = Attempts.decode(record)
        if attempts.running or attempts.explicit_backoff:
            return False
        keys = JobKeys(record.key.removesuffix(ATTEMPTS))
        item, claim = self._store.get_many([keys.item, keys.claim])
        # A back-off that has just ended counts. A worker's claim does not.
        if item is None or (claim is not None and not is_ttl_lease(claim.lease)):
            return False
        try:
            self._converter.load(item)
        except CodecError:
            return False
        return True

    @overload
    def take(self, timeout_s: None = None) -> Job[V]: ...
    @overload
    def take(self, timeout_s: float) -> Job[V] | None: ...
    def take(self, timeout_s: float | None = None) -> Job[V] | None:
        """Wait for an unclaimed job and claim it; return None on timeout.

        A job that the codec cannot decode is logged, and counts as a failed attempt.
        """
        deadline = deadline_after(timeout_s)
        while self._former is not None:
            *formers, _ = self._spellings()
            for former in formers:
                if job := self._take(former, deadline_after(0)):
                    return job
            left_s = time_left(deadline)
            if left_s == 0:
                break
            until = deadline_after(min(left_s or FORMER_CHECK_S, FORMER_CHECK_S))
            if job := self._take(self._keys, until):
                return job
        return self._take(self._keys, deadline)

    def _take(self, queue: QueueKeys, deadline: float | None) -> Job[V] | None:
        hints = hints_for(self._store._connection, queue)
        claimer = Claimer(self._store, self._converter, self._ttl_s, self._policy)
        search = Search(self._store, queue, hints, claimer, CANDIDATES)
        job = search.claim_next()
        if job is None:
            worker = IdleWorker(self._store, queue, hints, search)
            job = worker.wait(deadline)
        return job or search.claim_overlooked()

    def count(self) -> int:
        """Return the number of jobs that wait, run or back off."""
        counts = [self._count(queue) for queue in self._spellings()]
        return sum(counts)

    def _count(self, queue: QueueKeys) -> int:
        # A follower may answer an empty transaction with an old revision.
        any_read = [Get(queue.last)]
        while True:
            view = self._store.at((self._store.txn([], any_read)).revision)
            with suppress(errors.CompactedError):
                items = view.count(prefix=queue.items)
                return items - view.count(prefix=queue.parked)

    def dead_jobs(self) -> list[DeadJob[V]]:
        """Return the jobs that have used up their attempts, in the queue's order."""
        queues = self._spellings()
        return [job for queue in queues for job in self._dead_jobs(queue)]

    def _dead_jobs(self, queue: QueueKeys) -> list[DeadJob[V]]:
        rows = self._store.range(prefix=queue.dead)
        pairs = {pair.key: pair for pair in rows}
        jobs = [
            self._dead_job(item, pairs.get(key + ATTEMPTS))
            for key, item in pairs.items()
            if not key.endswith(ATTEMPTS)
        ]
        jobs += [
            self._dead_job(replace(record, value=item.value), record)
            for record in self._store.range(prefix=queue.parked)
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
        put = Put(keys.item, job.item.value, job.item.lease)
        return self._remove_dead(job, put)

    def discard(self, job: DeadJob[V]) -> bool:
        """Delete a dead job; return False if it was retried or discarded already."""
        keys = self._dead_keys(job)
        if job.item.key == keys.parked:
            return self._remove_dead(job, Delete(keys.claim), Delete(keys.item))
        return self._remove_dead(job)

    def _dead_keys(self, job: object) -> JobKeys:
        queues = filter(None, (self._keys, self._former))
        folders = tuple(key for queue in queues for key in (queue.dead, queue.parked))
        if not isinstance(job, DeadJob) or not job.item.key.startswith(folders):
            raise UsageError(f"expected one of this queue's dead_jobs(), got {job!r}")
        return JobKeys(job.item.key)

    def _remove_dead(self, job: DeadJob[V], *writes: Operation) -> bool:
        unchanged = Compare.mod(job.item.key, "=", job.item.mod_revision)
        remove = Delete(prefix=job.item.key)
        # The next ``take`` must see a retried job, wherever it is in the queue.
        for queue in filter(None, (self._keys, self._former)):
            hints_for(self._store._connection, queue).note_stale()
        return (write_once(self._store, [unchanged], [remove, *writes])).succeeded
