"""Locks and elections."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Self

from revstore import errors
from revstore.errors import (
    OutcomeUnknown,
    Unavailable,
    UsageError,
)
from revstore.library.aio.lease import AsyncLease
from revstore.library.aio.store import AsyncBaseStore
from revstore.library.arguments import deadline_after, time_left, to_number
from revstore.library.ttl_leases import is_ttl_lease
from revstore.library.txn import Compare, Put
from revstore.library.values import KeyValue, WatchCanceled
from revstore.recipes.aio.access import (
    claim_lease,
    plain_store,
    raise_unless_compacted,
    write_once,
)
from revstore.recipes.turns import Turn, Turns, calling_task


class AsyncLock:
    """A distributed lock that is released when its holder dies; a context manager.

    Compatible with etcd's client libraries and ``etcdctl lock``: each contender creates
    a key under the lock's name, and the oldest key holds the lock.

    Threads or tasks that share this object take turns. It is not reentrant.

    A paused holder may resume after its lease has expired, so guard writes with the
    ``holds`` condition, or pass ``fence`` to the system you are writing to.
    """

    def __init__(
        self, store: AsyncBaseStore[Any, Any], name: str, *, ttl_s: int = 10
    ) -> None:
        self._store = plain_store(self, store)
        self._prefix = f"{name}/"
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._turns: Turns[AsyncLease] = Turns()

    async def acquire(self, timeout_s: float | None = None) -> bool:
        """Wait for the lock; return False on timeout.

        Raises:
            UsageError: this thread or task holds the lock already, or a leased key of
                unknown purpose is in the way.
            Unavailable: the lease expired while waiting.
        """
        return await self._acquire("", deadline_after(timeout_s))

    async def _acquire(self, value: str | bytes, deadline: float | None) -> bool:
        turn: Turn[AsyncLease] = Turn(calling_task())
        try:
            self._turns.begin(turn)
            turn.lease = await claim_lease(self._store, self._ttl_s)
            self._check_waiting(turn)
            turn.lease.keep()
            key = f"{self._prefix}{turn.lease.id:x}"
            fence = await self._enqueue(Put(key, value, turn.lease))
            holds = Compare.create(key, "=", fence)
            if not await self._wait_until_first(holds, fence, deadline):
                return False
            self._check_waiting(turn)
            turn.fence = self._turns.last_fence = fence
            turn.holds = holds
            return True
        finally:
            if turn.holds is None:
                await self._end(turn)

    def _check_waiting(self, turn: Turn[AsyncLease]) -> None:
        if turn not in self._turns:
            raise Unavailable("the lock was released while this call waited for it")

    async def _enqueue(self, put: Put[bytes | str]) -> int:
        """Create our key and return its revision."""
        absent = Compare.create(put.key, "=", 0)
        try:
            return (await write_once(self._store, [absent], [put])).revision
        except OutcomeUnknown:
            if (pair := await self._store.get(put.key)) is None:
                raise
            return pair.create_revision

    async def _wait_until_first(
        self, holds: Compare, fence: int, deadline: float | None
    ) -> bool:
        while True:
            check = await self._store.txn([holds])
            if not check.succeeded:
                raise Unavailable("the lease expired while waiting for the lock")
            try:
                ahead = await self._predecessor(fence, check.revision)
            except errors.CompactedError:
                continue
            if ahead is None:
                return True
            if not _is_contender(ahead):
                await self._wait_for_unknown(ahead, check.revision, deadline)
            elif not await self._wait_deleted(ahead, check.revision, deadline):
                return False

    async def _predecessor(self, fence: int, revision: int) -> KeyValue | None:
        """Return the one key to wait for, so that a release wakes only one waiter."""
        # Not ``keys_only``, with which a server may omit the leases.
        pairs = self._store.range(prefix=self._prefix, revision=revision)
        older = [
            pair
            async for pair in pairs
            if pair.create_revision < fence and not _is_data(pair)
        ]
        # Contenders come first, because a holder may yet remove the other keys.
        older.sort(key=lambda pair: (_is_contender(pair), pair.create_revision))
        return older[-1] if older else None

    async def _wait_for_unknown(
        self, pair: KeyValue, revision: int, deadline: float | None
    ) -> None:
        """Wait a while for a key that may be data, or another library's contender."""
        left_s = time_left(deadline)
        wait_s = self._ttl_s if left_s is None else min(left_s, self._ttl_s)
        if not await self._wait_deleted(pair, revision, deadline_after(wait_s)):
            raise UsageError(
                f"the key {pair.key!r} blocks this lock: it has a lease, so it may be "
                f"another client's claim; keep leased data outside {self._prefix!r}"
            )

    async def _wait_deleted(
        self, pair: KeyValue, revision: int, deadline: float | None
    ) -> bool:
        """Return True once a key that existed at ``revision`` may have been deleted."""
        watcher = self._store.watch(pair.key, start_revision=revision + 1, puts=False)
        try:
            async with watcher:
                return await watcher.next_event(time_left(deadline)) is not None
        except WatchCanceled as canceled:
            raise_unless_compacted(canceled)
            return True

    @property
    def holds(self) -> Compare:
        """A condition that is true while the lock is held. Raises: UsageError."""
        turn = self._turns.find(calling_task())
        if turn is None or turn.holds is None:
            raise UsageError("the caller does not hold the lock; acquire it first")
        return turn.holds

    @property
    def fence(self) -> int:
        """The fencing token: a revision that increases with each new holder."""
        turn = self._turns.find(calling_task())
        return self._turns.last_fence if turn is None else turn.fence

    @fence.setter
    def fence(self, value: int) -> None:
        # Up to release 0.4 it was a plain attribute, which programs may assign.
        self._turns.last_fence = value
        if (turn := self._turns.find(calling_task())) is not None:
            turn.fence = value

    @property
    def lost(self) -> bool:
        """True if the caller is known not to hold the lock."""
        turn = self._turns.find(calling_task())
        if turn is None or turn.holds is None or turn.lease is None:
            return True
        return turn.lease.lost

    async def release(self) -> None:
        """Release the lock, which another thread or task may have acquired. Idempotent."""
        await self._end(self._turns.find(calling_task()))

    async def _end(self, turn: Turn[AsyncLease] | None) -> None:
        if turn is None or not self._turns.maybe_end(turn):
            return
        try:
            if turn.lease is not None:
                with suppress(errors.LeaseNotFoundError):
                    await turn.lease.revoke()
        finally:
            self._turns.note_rival(turn.caller)

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._turns.enter_block(calling_task())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._end(self._turns.leave_block(calling_task()))


class AsyncElection(AsyncLock):
    """Leader election: a lock whose holder publishes a value."""

    async def campaign(
        self, value: str | bytes, timeout_s: float | None = None
    ) -> bool:
        """Wait to become the leader; return False on timeout."""
        return await self._acquire(value, deadline_after(timeout_s))

    async def leader(self) -> KeyValue | None:
        """Return the leader's pair; its ``create_revision`` is the fencing token."""
        rows = self._store.range(prefix=self._prefix)
        candidates = [pair async for pair in rows if _is_contender(pair)]
        return min(candidates, key=lambda pair: pair.create_revision, default=None)


def _is_contender(pair: KeyValue) -> bool:
    """etcd's clients name a key after its lease, most of them in hexadecimal."""
    name = pair.key.rpartition(b"/")[2].lstrip(b"0").lower()
    return name in (b"%x" % pair.lease, b"%d" % pair.lease)


def _is_data(pair: KeyValue) -> bool:
    # A server may assign any ID to a contender's lease, also one that ``ttl_s`` uses.
    return not pair.lease or (is_ttl_lease(pair.lease) and not _is_contender(pair))
