"""Applies a ``Plan`` to a revstore or etcd cluster.

Invariants:

1. A key is written only by a transaction that finds it as the plan saw it. A
   transaction without an answer is sent again only if it has left no trace.
2. A plan that the server accepts as one transaction is written as one.
3. Every check that can be made in advance is made before the first write.
4. ``write`` returns only if the plan's ranges held the wanted state after the last write.
5. Every transaction that may have been applied is in the receipt.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from functools import partial
from typing import TypeVar

from revstore import Compare, Delete, Operation, Put, errors
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.client.raw import connection_of
from revstore.errors import ApiError, CompactedError, RevstoreError, Unavailable
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.batches import Batches
from revstore_commands.ctl.changes.plan import Plan, Step, step_bytes
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.diff import Difference, each_pair, is_same
from revstore_commands.ctl.queries.events import read_events
from revstore_commands.ctl.queries.reading import current_revision
from revstore_commands.ctl.rehearsal import check_access, check_leases, fits

ATOMIC_STEPS_MAX = 20_000
ATOMIC_BYTES_MAX = 16 << 20
"""A larger plan is not offered as one transaction, which bounds the memory."""
ATTEMPTS_MAX = 6
PROGRESS_ROWS = 1000
PUT_OVERHEAD_BYTES = 20
"""At least what a value's length and a lease add to a request."""

T = TypeVar("T")


class ConflictError(RevstoreError):
    """Someone else has changed a key or a lease since the plan's revision."""


class Writer:
    """Writes one plan: call ``rehearse``, and then ``write``."""

    def __init__(self, client: AsyncClient, plan: Plan, receipt: ActionReceipt) -> None:
        self.receipt = receipt
        """The transactions of this run, and of the action's earlier ones."""
        self.is_atomic = False
        """True if the plan is one transaction; set by ``rehearse``."""
        self.written = Counter[str]()
        """The keys whose writes were acknowledged, by ``Difference.kind``."""
        self.is_uncertain = False
        """True if one more transaction may have been applied."""
        self.revision = plan.revision
        """The store's revision after the last transaction."""
        self._client, self._plan = client, plan
        self._batches = Batches(step_bytes)

    @property
    def written_count(self) -> int:
        """The number of keys in ``written``."""
        return self.written.total()

    async def rehearse(self, progress: Progress = no_progress) -> None:
        """Have the server check limits and permissions. Raises: RevstoreError."""
        plan = self._plan
        if plan.step_count <= ATOMIC_STEPS_MAX and plan.size_bytes <= ATOMIC_BYTES_MAX:
            self.is_atomic = await self._fits(_flatten(plan.steps()))
        if not (self.is_atomic or await self._fits(plan.largest)):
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
        self.receipt.finish()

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
        keys = [change.key for change in changes]
        size = sum(len(c.new.value) + PUT_OVERHEAD_BYTES for c in changes if c.new)
        return not keys or await self._retry(
            partial(fits, self._client, keys, size, guarded=True)
        )

    async def _check_access(self, changes: Sequence[Difference]) -> None:
        keys = [change.key for change in changes if _writes(change)]
        await self._retry(partial(check_access, self._client, keys))

    async def _check_unchanged(self, changes: Sequence[Difference]) -> None:
        leased = [(c.key, c.new.lease) for c in changes if c.new and _writes(c)]
        await self._retry(partial(check_leases, self._client, leased))
        result = await self._retry(partial(self._client.txn, _guards(changes), []))
        if not result.succeeded:
            raise await self._conflict(changes)
        self.revision = result.revision

    async def _commit(self, changes: Sequence[Difference]) -> None:
        writes = list(filter(_writes, changes))
        if not writes:
            await self._send(changes)
            return
        sent = self.receipt.add(self.revision, writes)
        try:
            revision = await self._send(changes)
        except BaseException:
            if not self.is_uncertain:
                self.receipt.settle(sent, is_applied=False)
            raise
        self.receipt.settle(sent, is_applied=True, revision=revision)
        self.written.update(sent.counts)

    async def _send(self, changes: Sequence[Difference]) -> int:
        """Apply the changes; return their revision, or 0 if the response was lost."""
        operations, attempts = _operations(changes), 0

        async def send() -> tuple[bool, int]:
            nonlocal attempts
            if attempts and (revision := await self._find_trace(changes)):
                return False, revision
            attempts, self.is_uncertain = attempts + 1, bool(operations)
            try:
                result = await self._client.txn(_guards(changes), operations)
            except ApiError as error:
                self.is_uncertain &= attempts > 1 or _is_transient(error)
                if error == errors.LEASE_NOT_FOUND:
                    text = "a lease has ended since the preview"
                    raise ConflictError(text) from error
                raise
            self.is_uncertain &= attempts > 1
            return result.succeeded, result.revision

        succeeded, revision = await self._retry(send)
        # An attempt without an answer may be the change that was found.
        if not (succeeded or (self.is_uncertain and await self._is_applied(changes))):
            raise await self._conflict(changes)
        self.is_uncertain, self.revision = False, revision
        return revision if succeeded else 0

    async def _find_trace(self, changes: Sequence[Difference]) -> int:
        """Return the store's revision if a key that was to be created has any history.

        Its guard would hold again if someone had deleted it in the meantime.
        """
        written = list(filter(_writes, changes))
        if not written or any(change.old for change in written):
            return 0  # An existing key's guard cannot hold twice.
        span = written[0].key, b""  # A transaction creates all its keys, or none.
        now = await current_revision(self._client, span)
        events = read_events(self._client, span, self.revision + 1, now)
        async with aclosing(events):
            return now if await anext(events, None) else 0

    async def _retry(self, call: Callable[[], Awaitable[T]]) -> T:
        attempts = 0
        while True:
            try:
                return await call()
            except RevstoreError as error:
                attempts += 1
                if attempts == ATTEMPTS_MAX or not _is_transient(error):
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
