# Generated from revstore_library/store/recipes/aio/lock.py by tests.tools.make_sync; do not edit.
"""Locks."""

from __future__ import annotations

import sys
from typing import Any, Never, Self, overload

from revstore.errors import UsageError
from revstore_library.store.arguments import deadline_after, to_number
from revstore_library.store.recipes.callers import calling_thread
from revstore_library.store.recipes.cancellation import Cancellation
from revstore_library.store.recipes.sync.access import plain_store, wait_until
from revstore_library.store.recipes.sync.contender import Contender
from revstore_library.store.recipes.sync.held_lock import HeldLock
from revstore_library.store.recipes.turns import Turn, Turns
from revstore_library.store.sync.store import BaseStore
from revstore_library.store.txn import Compare
from revstore_library.store.values import Key, to_key

NOT_THE_HOLDER = (
    "this thread or task does not hold the lock; acquire it first, or have its holder "
    "get a handle from the lock's take(), and pass that on"
)


class Lock:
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
        self, store: BaseStore[Any, Any], name: Key, *, ttl_s: int = 10
    ) -> None:
        self._store = plain_store(self, store)
        self._prefix = to_key(name) + b"/"
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._turns: Turns[Contender] = Turns()
        self._cancellation = Cancellation()

    @overload
    def take(self, timeout_s: None = None) -> HeldLock: ...
    @overload
    def take(self, timeout_s: float) -> HeldLock | None: ...
    def take(self, timeout_s: float | None = None) -> HeldLock | None:
        """Wait for the lock, and return a handle for it; return None on timeout.

        Only the handle knows of this acquisition, so a caller that takes the lock
        twice waits for itself.

        Raises:
            UsageError: a leased key of unknown purpose is in the way.
        """
        contender = self._win("", deadline_after(timeout_s))
        return None if contender is None else HeldLock(contender)

    def _win(self, value: str | bytes, deadline: float | None) -> Contender | None:
        """Return a contender that holds the lock, or None at the deadline."""
        contender = self._make_contender(value)
        return contender if contender.contend(deadline) else None

    def _make_contender(self, value: str | bytes) -> Contender:
        return Contender(
            self._store, self._prefix, self._ttl_s, value, self._cancellation
        )

    def acquire(self, timeout_s: float | None = None) -> bool:
        """Wait for the lock; return False on timeout.

        If its lease ends or its key is deleted meanwhile, the caller queues up again.

        Raises:
            UsageError: this thread or task holds the lock already, or a leased key of
                unknown purpose is in the way.
        """
        return self._acquire("", deadline_after(timeout_s))

    def _acquire(self, value: str | bytes, deadline: float | None) -> bool:
        contender = self._make_contender(value)
        turn = self._turns.begin(calling_thread(), contender)
        try:
            if contender.contend(deadline):
                self._turns.hold(turn, contender.fence)
            return turn.is_held
        finally:
            if not turn.is_held:
                self._turns.end(turn)
                contender.abandon()  # Ctrl-C may have come just after the win.

    @property
    def holds(self) -> Compare[Never]:
        """A condition that is true while the lock is held.

        Raises UsageError unless this thread or task has acquired it.
        """
        return self._own_contender().holds

    def _own_contender(self) -> Contender:
        turn = self._turns.own(calling_thread())
        if turn is None or not turn.is_held:
            raise UsageError(NOT_THE_HOLDER)
        return turn.contender

    @property
    def fence(self) -> int:
        """The fencing token: a revision that increases with each new holder.

        It is that of the caller's latest turn. Raises UsageError if there was none.
        """
        if not (fence := self._turns.fence(calling_thread())):
            raise UsageError(NOT_THE_HOLDER)
        return fence

    @property
    def lost(self) -> bool:
        """True if the caller is known not to hold the lock."""
        turn = self._turns.own(calling_thread())
        if turn is None or not turn.is_held:
            return True
        turn.knows_of_loss = turn.contender.lost
        return turn.knows_of_loss

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until ``lost`` is true; return False on timeout.

        Raises UsageError if this thread or task has never held the lock.
        """
        if not self._turns.fence(calling_thread()):
            raise UsageError(NOT_THE_HOLDER)
        return wait_until(lambda: self.lost, timeout_s)

    def release(self) -> None:
        """Release the lock that this thread or task has acquired. Idempotent.

        Raises:
            LockLostError: it was lost before. That is only logged if ``lost`` has told
                the caller, or while an exception is being handled.
            UsageError: only other threads or tasks have used this object.
        """
        caller = calling_thread()
        if (turn := self._turns.own(caller)) is not None:
            # In a ``finally`` clause, the program's own exception must not be replaced.
            raises = not turn.knows_of_loss and sys.exception() is None
            self._end(turn, raises=raises)
        elif self._turns.is_bystander(caller):
            # It believes that it frees the lock, which would stay taken for good.
            raise UsageError(NOT_THE_HOLDER)

    def _end(self, turn: Turn[Contender], *, raises: bool) -> None:
        self._turns.end(turn)
        if turn.is_held:
            turn.contender.release(raises=raises, presume_lost=turn.may_be_lost)
        else:
            turn.contender.leave()  # A signal handler has interrupted the wait.

    def __enter__(self) -> Self:
        caller = calling_thread()
        self.acquire()
        if self._turns.own(caller) is None:
            # A subclass's ``acquire`` has given up, or has run in another task.
            raise UsageError(NOT_THE_HOLDER)
        self._turns.enter_block(caller)
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        if (turn := self._turns.leave_block(calling_thread())) is not None:
            # The block's own exception must not be replaced.
            self._end(turn, raises=kind is None)
