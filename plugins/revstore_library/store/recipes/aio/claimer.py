"""Claims the jobs that a search has found."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Generic

from revstore import errors
from revstore.common import logs
from revstore.errors import CodecError, OutcomeUnknown, Unavailable
from revstore_library.store.aio.lease import AsyncLease
from revstore_library.store.aio.store import AsyncStore
from revstore_library.store.conversion import Converter
from revstore_library.store.recipes.aio.access import claim_lease, write_once
from revstore_library.store.recipes.aio.job import (
    AsyncJob,
    describe_error,
    record_failure,
)
from revstore_library.store.recipes.attempts import Attempts, JobKeys, JobPolicy
from revstore_library.store.txn import Compare, Put
from revstore_library.store.values import KeyValue, V

LOG = logs.get(__name__)

ABANDONED = "the worker died, or lost its claim"


class AsyncClaimer(Generic[V]):
    """Tries jobs for one worker. Call ``rest`` before it waits, and at the end."""

    def __init__(
        self, store: AsyncStore, converter: Converter[V], ttl_s: int, policy: JobPolicy
    ) -> None:
        self._store = store
        self._converter = converter
        self._ttl_s = ttl_s
        self._policy = policy
        self._lease: AsyncLease | None = None
        """Kept for the next job if another worker was quicker."""
        self.was_beaten = False
        """True if another worker has got the job that was tried last."""

    async def try_job(self, keys: JobKeys) -> AsyncJob[V] | None:
        """Claim a job, after recording any failure that no worker has recorded."""
        wanted = (keys.item, keys.claim, keys.attempts)
        has_failed = False
        while True:
            item, claim, record = await self._store.get_many(wanted)
            if item is None or claim is not None:
                self.was_beaten = not has_failed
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
            has_failed = True
            await self.rest()  # The lease would age over a long run of such jobs.
            with suppress(OutcomeUnknown):  # The next read shows the outcome.
                await record_failure(self._store, keys, failed, self._policy, unchanged)

    async def _claim(
        self, item: KeyValue[V], attempts: Attempts, unchanged: Sequence[Compare]
    ) -> AsyncJob[V] | None:
        keys = JobKeys(item.key)
        is_spare = self._lease is not None
        # Don't renew the lease yet: the claim must expire if the caller is interrupted.
        lease = self._lease = self._lease or await claim_lease(self._store, self._ttl_s)
        job = AsyncJob(self._store, item, keys.claim, lease, attempts, self._policy)
        # The attempt is counted first, because the job may kill its worker.
        writes = [Put(keys.claim, b"", lease), Put(keys.attempts, attempts.encode())]
        try:
            claimed = (await write_once(self._store, unchanged, writes)).succeeded
        except OutcomeUnknown:
            claimed = (await self._store.txn([job.holds])).succeeded
            if not claimed:
                await self.rest()  # Otherwise the write could still take effect.
        except errors.LeaseNotFoundError:
            self._lease = None
            if not is_spare:
                raise
            return await self._claim(item, attempts, unchanged)
        if not claimed:
            self.was_beaten = True
            return None
        self._lease = None
        return job

    async def rest(self) -> None:
        """Revoke the lease that no job has got."""
        lease, self._lease = self._lease, None
        if lease is not None:
            # If the connection is lost, it expires.
            with suppress(errors.ApiError, Unavailable):
                await lease.revoke()
