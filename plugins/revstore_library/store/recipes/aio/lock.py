"""Locks."""

from __future__ import annotations

import sys
from typing import Any, Never, Self, overload

from revstore.errors import UsageError
from revstore_library.store.aio.store import AsyncBaseStore
from revstore_library.store.arguments import deadline_after, to_number
from revstore_library.store.recipes.aio.access import plain_store, wait_until
from revstore_library.store.recipes.aio.contender import AsyncContender
from revstore_library.store.recipes.aio.held_lock import AsyncHeldLock
from revstore_library.store.recipes.callers import calling_task
from revstore_library.store.recipes.cancellation import Cancellation
from revstore_library.store.recipes.turns import Turn, Turns
from revstore_library.store.txn import Compare
from revstore_library.store.values import Key, to_key

NOT_THE_HOLDER = (
    "this thread or task does not hold the lock; acquire it first, or have its holder "
    "get a handle from the lock's take(), and pass that on"
)


class AsyncLock:
    """A distributed lock that is released when its holder dies; a context manager.

    Compatible with etcd's client libraries and ``etcdctl lock``: each contender creates
    a key under the lock's name, and the oldest key holds the lock. Names are converted
    as keys are, and ``a`` is independent of ``a/b``.

    Threads or tasks that share this object take turns. It is not reentrant.
    ``holds``, ``fence``, ``lost`` and ``release`` refer only to the caller's own turn.
    To pass a held lock to another thread or task, use ``take``.

    A paused holder may resume after its lease has expired, so guard writes with the
    ``holds`` condition, or pass ``fence`` to the system you are writing to. Leaving a
    block whose lock was lost raises LockLostError, unless the block itself has raised.
    """

    def __init__(
        self, store: AsyncBaseStore[Any, Any], name: Key, *, ttl_s: int = 10
    ) -> None:
        self._store = plain_store(self, store)
        self._prefix = to_key(name) + b"/"
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._turns: Turns[AsyncContender] = Turns()
        self._cancellation = Cancellation()

    @overload
    async def take(self, timeout_s: None = None) -> AsyncHeldLock: ...
    @overload
    async def take(self, timeout_s: float) -> AsyncHeldLock | None: ...
    async def take(self, timeout_s: float | None = None) -> AsyncHeldLock | None:
        """Wait for the lock, and return a handle for it; return None on timeout.

        Only the handle knows of this acquisition, so a caller that takes the lock
        twice waits for itself.

        Raises:
            UsageError: a leased key of unknown purpose is in the way.
        """
        contender = await self._win("", deadline_after(timeout_s))
        return None if contender is None else AsyncHeldLock(contender)

    async def _win(
        self, value: str | bytes, deadline: float | None
    ) -> AsyncContender | None:
        """Return a contender that holds the lock, or None at the deadline."""
        contender = self._make_contender(value)
        return contender if await contender.contend(deadline) else None

    def _make_contender(self, value: str | bytes) -> AsyncContender:
        return AsyncContender(
            self._store, self._prefix, self._ttl_s, value, self._cancellation
        )

    async def acquire(self, timeout_s: float | None = None) -> bool:
        """Wait for the lock; return False on timeout.

        If its lease ends or its key is deleted meanwhile, the caller queues up again.

        Raises:
            UsageError: this thread or task holds the lock already, or a leased key of
                unknown purpose is in the way.
        """
        return await self._acquire("", deadline_after(timeout_s))

    async def _acquire(self, value: str | bytes, deadline: float | None) -> bool:
        contender = self._make_contender(value)
        turn = self._turns.begin(calling_task(), contender)
        try:
            if await contender.contend(deadline):
                self._turns.hold(turn, contender.fence)
            return turn.is_held
        finally:
            if not turn.is_held:
                self._turns.end(turn)
                await contender.abandon()  # Ctrl-C may have come just after the win.

    @property
    def holds(self) -> Compare[Never]:
        """A condition that is true while the lock is held.

        Raises UsageError unless this thread or task has acquired it.
        """
        return self._own_contender().holds

    def _own_contender(self) -> AsyncContender:
        turn = self._turns.own(calling_task())
        if turn is None or not turn.is_held:
            raise UsageError(NOT_THE_HOLDER)
        return turn.contender

    @property
    def fence(self) -> int:
        """The fencing token: a revision that increases with each new holder.

        It is that of the caller's latest turn. Raises UsageError if there was none.
        """
        if not (fence := self._turns.fence(calling_task())):
            raise UsageError(NOT_THE_HOLDER)
        return fence

    @property
    def lost(self) -> bool:
        """True if the caller is known not to hold the lock."""
        turn = self._turns.own(calling_task())
        if turn is None or not turn.is_held:
            return True
        turn.knows_of_loss = turn.contender.lost
        return turn.knows_of_loss

    async def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until ``lost`` is true; return False on timeout.

        Raises UsageError if this thread or task has never held the lock.
        """
        if not self._turns.fence(calling_task()):
            raise UsageError(NOT_THE_HOLDER)
        return await wait_until(lambda: self.lost, timeout_s)

    async def release(self) -> None:
        """Release the lock that this thread or task has acquired. Idempotent.

        Raises:
            LockLostError: it was lost before. That is only logged if ``lost`` has told
                the caller, or while an exception is being handled.
            UsageError: only other threads or tasks have used this object.
        """
        caller = calling_task()
        if (turn := self._turns.own(caller)) is not None:
            # In a ``finally`` clause, the program's own exception must not be replaced.
            raises = not turn.knows_of_loss and sys.exception() is None
            await self._end(turn, raises=raises)
        elif self._turns.is_bystander(caller):
            # It believes that it frees the lock, which would stay taken for good.
            raise UsageError(NOT_THE_HOLDER)

    async def _end(self, turn: Turn[AsyncContender], *, raises: bool) -> None:
        self._turns.end(turn)
        if turn.is_held:
            await turn.contender.release(raises=raises, presume_lost=turn.may_be_lost)
        else:
            await turn.contender.leave()  # A signal handler has interrupted the wait.

    async def __aenter__(self) -> Self:
        caller = calling_task()
        await self.acquire()
        if self._turns.own(caller) is None:
            # A subclass's ``acquire`` has given up, or has run in another task.
            raise UsageError(NOT_THE_HOLDER)
        self._turns.enter_block(caller)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None = None, *_: object
    ) -> None:
        if (turn := self._turns.leave_block(calling_task())) is not None:
            # The block's own exception must not be replaced.
            await self._end(turn, raises=kind is None)
