"""Applies a ``Plan`` to a revstore or etcd cluster.

Invariants:

1. A key is written only by a transaction that finds it as the plan saw it. Sending a
   transaction again is therefore harmless.
2. A plan that the server accepts as one transaction is written as one.
3. Every check that can be made in advance is made before the first write.
4. ``write`` returns only if the plan's ranges held the wanted state after the last write.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing

from revstore import Compare, Delete, Operation, Put, TxnResult, errors
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.client.raw import INT64_MAX, connection_of
from revstore.errors import ApiError, CompactedError, RevstoreError, Unavailable
from revstore.interfaces.plugin_tools import escape
from revstore_ctl.batches import Batches, is_too_large
from revstore_ctl.changes.plan import Plan, Step, step_bytes
from revstore_ctl.progress import Progress, no_progress
from revstore_ctl.queries.diff import Difference, each_pair, is_same
from revstore_ctl.queries.reading import current_revision

ATOMIC_STEPS_MAX = 20_000
ATOMIC_BYTES_MAX = 16 << 20
"""A larger plan is not offered as one transaction, which bounds the memory."""
ATTEMPTS_MAX = 6
PROGRESS_ROWS = 1000
_IMPOSSIBLE_REVISION = INT64_MAX
"""No key has it, and no revision takes more bytes in a request."""


class ConflictError(RevstoreError):
    """Someone else has changed a key or a lease since the plan's revision."""


class Writer:
    """Writes one plan: call ``rehearse``, and then ``write``."""

    def __init__(self, client: AsyncClient, plan: Plan) -> None:
        self.is_atomic = False
        """True if the plan is one transaction; set by ``rehearse``."""
        self.written_count = 0
        """The keys whose writes were acknowledged."""
        self.is_uncertain = False
        """True if one more transaction may have been applied."""
        self.revision = plan.revision
        """The store's revision after the last acknowledged transaction."""
        self._client, self._plan = client, plan
        self._batches = Batches(step_bytes)
        self._unanswered = 0

    async def rehearse(self, progress: Progress = no_progress) -> None:
        """Have the server check limits and permissions. Raises: RevstoreError."""
        plan = self._plan
        if plan.step_count <= ATOMIC_STEPS_MAX and plan.size_bytes <= ATOMIC_BYTES_MAX:
            self.is_atomic = await self._fits(_flatten(plan.steps()))
        if self.is_atomic:
            return
        if not await self._fits(plan.largest):
            raise RevstoreError(
                f"the change to '{escape(plan.largest[0].key)}' is too large for the "
                "server; raise its --max-request-bytes or --max-txn-ops"
            )
        await self._for_each("checking permissions", self._check_access, progress)

    async def write(self, progress: Progress = no_progress) -> None:
        """Write the plan.

        Raises:
            ConflictError: see ``written_count`` for what was written before.
        """
        await self._for_each("checking keys", self._check_unchanged, progress)
        await self._for_each("writing keys", self._commit, progress)
        try:
            await self._verify(self.revision, progress)
        except CompactedError:
            latest = await current_revision(self._client, self._plan.spans[0])
            await self._verify(latest, progress)

    async def _for_each(
        self,
        phase: str,
        handle: Callable[[Sequence[Difference]], Awaitable[None]],
        progress: Progress,
    ) -> None:
        steps, total = self._plan.steps(), self._plan.step_count
        if not self.is_atomic:
            await self._batches.for_each(
                steps,
                lambda batch: handle(_flatten(batch)),
                lambda done: progress(phase, done, total),
            )
        elif total:
            await handle(_flatten(steps))

    async def _fits(self, changes: Sequence[Difference]) -> bool:
        """Send the transaction with guards that cannot hold."""
        guards = [Compare.mod(c.key, "=", _IMPOSSIBLE_REVISION) for c in changes]
        try:
            if changes:
                await self._txn(guards, _operations(changes))
        except ApiError as error:
            if error != errors.TOO_MANY_OPS and not is_too_large(error):
                raise
            return False
        return True

    async def _check_access(self, changes: Sequence[Difference]) -> None:
        guards = [Compare.mod(changes[0].key, "=", _IMPOSSIBLE_REVISION)]
        await self._txn(guards, [Put(c.key, b"") for c in changes if _writes(c)])

    async def _check_unchanged(self, changes: Sequence[Difference]) -> None:
        if not (await self._txn(_guards(changes), [])).succeeded:
            raise await self._conflict(changes)

    async def _commit(self, changes: Sequence[Difference]) -> None:
        operations, unanswered = _operations(changes), self._unanswered
        self.is_uncertain = True
        try:
            result = await self._txn(_guards(changes), operations)
        except ApiError as error:
            self.is_uncertain = self._unanswered > unanswered
            if error == errors.LEASE_NOT_FOUND:
                raise ConflictError("a lease has ended since the preview") from error
            raise
        # If an attempt got no answer, it may be the change that the guards have found.
        self.is_uncertain = self._unanswered > unanswered
        if not (result.succeeded or await self._is_applied(changes)):
            raise await self._conflict(changes)
        self.is_uncertain = False
        self.written_count += len(operations)
        self.revision = result.revision

    async def _txn(
        self, guards: Sequence[Compare[bytes]], operations: Sequence[Operation[bytes]]
    ) -> TxnResult[bytes]:
        """Send a transaction until it gets an answer; see invariant 1."""
        attempts = 0
        while True:
            try:
                return await self._client.txn(guards, operations)
            except RevstoreError as error:
                if not _is_transient(error):
                    raise
                self._unanswered += 1
                if (attempts := attempts + 1) == ATTEMPTS_MAX:
                    raise
            await connection_of(self._client).caller.back_off(attempts)

    async def _is_applied(self, changes: Sequence[Difference]) -> bool:
        for change in changes:
            if not is_same(await self._client.get(change.key), change.new):
                return False
        return True

    async def _conflict(self, changes: Sequence[Difference]) -> ConflictError:
        for change in changes:
            now = await self._client.get(change.key)
            if (now.mod_revision if now else 0) != _seen_revision(change):
                return _changed(change.key)
        return ConflictError("a key was changed after the preview")

    async def _verify(self, revision: int, progress: Progress) -> None:
        """Look for the changes that no guard covers: those to the other keys."""
        plan, rows = self._plan, 0
        if revision == plan.revision:
            return
        for span in plan.spans:
            async with aclosing(each_pair(self._client, span, revision)) as pairs:
                async for pair in pairs:
                    if pair.mod_revision > plan.revision:
                        change = plan.find(pair.key)
                        if change is None or not is_same(pair, change.new):
                            raise _changed(pair.key)
                    if not rows % PROGRESS_ROWS:
                        progress("verifying keys", rows, plan.final_count)
                    rows += 1
        if rows != plan.final_count:
            raise ConflictError("a key was deleted after the preview")


def _flatten(steps: Iterable[Step]) -> list[Difference]:
    return [change for step in steps for change in step]


def _writes(change: Difference) -> bool:
    return not is_same(change.old, change.new)


def _seen_revision(change: Difference) -> int:
    return change.old.mod_revision if change.old else 0


def _guards(changes: Sequence[Difference]) -> list[Compare[bytes]]:
    return [Compare.mod(c.key, "=", _seen_revision(c)) for c in changes]


def _operations(changes: Sequence[Difference]) -> list[Operation[bytes]]:
    return [
        Put(c.key, c.new.value, c.new.lease) if c.new else Delete(c.key)
        for c in changes
        if _writes(c)
    ]


def _changed(key: bytes) -> ConflictError:
    return ConflictError(f"'{escape(key)}' was changed after the preview")


def _is_transient(error: RevstoreError) -> bool:
    return isinstance(error, OutcomeUnknown | Unavailable) or (
        isinstance(error, ApiError) and error.code == errors.Code.UNAVAILABLE
    )
