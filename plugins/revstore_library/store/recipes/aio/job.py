"""Claimed jobs, and what happens when they fail."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from traceback import format_exception_only
from typing import Generic, Never, Self

from msgspec.structs import replace

from revstore import errors
from revstore.errors import (
    JobLostError,
    OutcomeUnknown,
    Unavailable,
    UsageError,
)
from revstore_library.store.aio.lease import AsyncLease
from revstore_library.store.aio.store import AsyncStore
from revstore_library.store.recipes.aio.access import anchored, write_once
from revstore_library.store.recipes.attempts import Attempts, JobKeys, JobPolicy
from revstore_library.store.txn import Compare, Delete, Operation, Put
from revstore_library.store.values import KeyValue, V


class AsyncJob(Generic[V]):
    """A job that this worker has claimed. Do the work in its with block.

    Leaving the block normally removes the job from the queue. An exception, or the death
    of this worker, is a failed attempt. The claim is renewed only inside the block.
    Using a job that is finished, or that another process claimed, raises UsageError.
    """

    def __init__(
        self,
        store: AsyncStore,
        item: KeyValue[V],
        claim: bytes,
        lease: AsyncLease,
        attempts: Attempts | None = None,
        policy: JobPolicy | None = None,
    ) -> None:
        self._store = store
        self._claim = claim
        self._lease = lease
        self._holds = anchored(store, Compare.lease(claim, "=", lease.id))
        self._attempts = attempts or Attempts().started()
        self._policy = policy or JobPolicy()
        self._pid = os.getpid()
        self._finished = False
        self.item = item
        self.value = item.value
        self.attempts = self._attempts.count
        """The number of attempts, including this one."""
        self.last_error = self._attempts.last_error
        """The reason why the previous attempt failed; empty in the first one."""

    @property
    def holds(self) -> Compare[Never]:
        """A transaction condition that is true while this worker owns the job."""
        self._check_process()
        return self._holds

    @property
    def lost(self) -> bool:
        """True if this worker is known not to own the job, also once it is finished."""
        return self._finished or self._lease.lost

    async def done(self, *writes: Operation[bytes | str]) -> None:
        """Remove the job from the queue before the block ends.

        ``writes`` are part of the same transaction, so they take effect exactly once.
        Their values are bytes or str, since results rarely share the job's type.

        Raises:
            JobLostError: the claim expired, so another worker may also run the job.
            OutcomeUnknown: the job is either done, or will run again.
        """
        self._check_running()
        self._finished = True
        remove = [Delete(self.item.key), Delete(prefix=self._claim)]
        try:
            result = await write_once(self._store, [self.holds], [*remove, *writes])
            if not result.succeeded:
                raise JobLostError(self.item.key)
        except OutcomeUnknown:
            if not await self._is_known_done():
                raise
        finally:
            await self._release()

    async def _is_known_done(self) -> bool:
        """Only our own transaction removes the claim and leaves its lease alive."""
        with suppress(errors.RevstoreError):
            is_claimed = (await self._store.txn([self.holds])).succeeded
            return not is_claimed and await self._lease.keep_alive() > 0
        return False

    async def put_back(self) -> None:
        """Return the job to the queue. This counts as a failed attempt."""
        await self._fail("the worker put the job back")

    async def _fail(self, error: str) -> None:
        self._check_running()
        self._finished = True
        keys = JobKeys(self.item.key)
        failed = self._attempts.failed(error)
        try:
            # If this write is lost, the next worker records the failure.
            with suppress(errors.ApiError, Unavailable):
                await record_failure(
                    self._store, keys, failed, self._policy, [self.holds]
                )
        finally:
            await self._release()

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            raise UsageError(
                f"job {self.item.key!r} belongs to process {self._pid}; pass its value "
                "to other processes, and finish the job in the one that took it"
            )

    def _check_running(self) -> None:
        self._check_process()
        if self._finished:
            raise UsageError(f"job {self.item.key!r} was already completed or put back")

    async def _release(self) -> None:
        # If the connection is lost, the claim expires.
        with suppress(errors.ApiError, Unavailable):
            await self._lease.revoke()

    async def __aenter__(self) -> Self:
        self._check_running()
        if not await self._lease.keep_alive():
            raise JobLostError(self.item.key)
        self._lease.keep()._guard(self._claim)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None = None,
        *_: object,
    ) -> None:
        if self._finished or self._pid != os.getpid():
            return
        if kind is None:
            await self.done()
        else:
            await self._fail(kind.__name__ if error is None else describe_error(error))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.item.key!r} {self.value!r}>"


async def record_failure(
    store: AsyncStore,
    keys: JobKeys,
    attempts: Attempts,
    policy: JobPolicy,
    guard: Sequence[Compare],
) -> None:
    """Delay a job or move it to the dead jobs, atomically and only if ``guard`` holds."""
    if policy.is_exhausted(attempts) and (item := await store.get(keys.item)):
        unchanged = Compare.mod(keys.item, "=", item.mod_revision)
        move: list[Operation] = [
            Delete(keys.item),
            Delete(prefix=keys.claim),
            # A job that was given a deadline keeps it.
            Put(keys.dead, item.value, item.lease),
            Put(keys.dead_attempts, attempts.encode(), item.lease),
        ]
        park: list[Operation] = [
            Put(keys.claim, b"", item.lease),
            Delete(keys.attempts),
            Put(keys.parked, attempts.encode(), item.lease),
        ]
        try:
            await store.txn([*guard, unchanged], move)
        except (errors.LimitError, errors.RefusedError):
            await store.txn([*guard, unchanged], park)
        return
    attempts = replace(attempts, explicit_backoff=policy.is_explicit)
    record = Put(keys.attempts, attempts.encode())
    if delay_s := policy.delay_s(attempts):
        await store.txn(guard, [record, Put(keys.claim, "", ttl_s=delay_s)])
    else:
        await store.txn(guard, [record, Delete(keys.claim)])


def describe_error(error: BaseException) -> str:
    return "".join(format_exception_only(error)).strip()
