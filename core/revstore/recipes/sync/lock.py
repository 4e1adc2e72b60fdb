# Generated from revstore/recipes/aio/lock.py by tests.tools.make_sync; do not edit.
"""Locks and elections."""

from __future__ import annotations

from typing import Any, Self, overload

from revstore.deprecated.warn import warn
from revstore.errors import UsageError
from revstore.library.arguments import deadline_after, to_number
from revstore.library.sync.store import BaseStore
from revstore.library.txn import Compare
from revstore.library.values import KeyValue
from revstore.recipes.callers import calling_thread
from revstore.recipes.lock_lost import log_loss
from revstore.recipes.sync.access import plain_store
from revstore.recipes.sync.contender import Contender, is_contender
from revstore.recipes.sync.held_lock import HeldLock
from revstore.recipes.turns import Turn, Turns

UNATTENDED_CHECK_S = 1.0
UNATTENDED_CHECKS_MAX = 3
"""A caller that may be waiting for itself gives up after this many checks."""
USE_A_HANDLE = "get a handle from the lock's take(), and pass that on"


class Lock:
    """A distributed lock that is released when its holder dies; a context manager.

    Compatible with etcd's client libraries and ``etcdctl lock``: each contender creates
    a key under the lock's name, and the oldest key holds the lock.

    Threads or tasks that share this object take turns. It is not reentrant.
    To pass a held lock to another thread or task, use ``take``.

    A paused holder may resume after its lease has expired, so guard writes with the
    ``holds`` condition, or pass ``fence`` to the system you are writing to. Leaving a
    block whose lock was lost logs a warning.
    """

    def __init__(
        self, store: BaseStore[Any, Any], name: str, *, ttl_s: int = 10
    ) -> None:
        self._store = plain_store(self, store)
        self._prefix = f"{name}/"
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._turns: Turns[Contender] = Turns()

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
            Unavailable: the lease expired while waiting.
        """
        return self._take("", deadline_after(timeout_s))

    def _take(self, value: str | bytes, deadline: float | None) -> HeldLock | None:
        contender = Contender(self._store, self._prefix, self._ttl_s)
        held = None
        try:
            contender.join(value)
            if contender.wait(deadline):
                held = HeldLock(contender)
            return held
        finally:
            if held is None:
                contender.leave()

    def acquire(self, timeout_s: float | None = None) -> bool:
        """Wait for the lock; return False on timeout.

        Raises:
            UsageError: this thread or task holds the lock already, or may hold it
                through a thread pool; or a leased key of unknown purpose is in the way.
            Unavailable: the lease expired while waiting.
        """
        return self._acquire("", deadline_after(timeout_s))

    def _acquire(self, value: str | bytes, deadline: float | None) -> bool:
        contender = Contender(self._store, self._prefix, self._ttl_s)
        turn = self._turns.begin(calling_thread(), contender)
        try:
            contender.join(value)
            if deadline is None:
                self._wait_without_timeout(turn)
            elif not contender.wait(deadline):
                return False
            self._turns.hold(turn, contender.fence)
            return True
        finally:
            if not turn.is_held:
                self._end(turn)
                # A ``release`` may have ended the turn before it had a lease.
                contender.leave()

    def _wait_without_timeout(self, turn: Turn[Contender]) -> None:
        suspect, checks = None, 0
        while True:
            pause_s = UNATTENDED_CHECK_S if self._turns.is_behind_a_pool(turn) else None
            if turn.contender.wait(None, pause_s):
                return
            holder = self._turns.unattended_holder(turn)
            checks = checks + 1 if holder is suspect else 1
            suspect = holder
            if holder is not None and checks >= UNATTENDED_CHECKS_MAX:
                raise UsageError(
                    "this object is already holding the lock, for a call in a thread "
                    "pool that has returned; release it first, or wait for it with "
                    "timeout_s or take()"
                )

    @property
    def holds(self) -> Compare:
        """A condition that is true while the lock is held. Raises: UsageError."""
        caller = calling_thread()
        turn = self._turns.find(caller)
        if turn is None or not turn.is_held:
            raise UsageError("the caller does not hold the lock; acquire it first")
        if not turn.in_block and turn is not self._turns.own(caller):
            warn("using a lock that another thread or task acquired", USE_A_HANDLE)
        return turn.contender.holds

    @property
    def fence(self) -> int:
        """The fencing token: a revision that increases with each new holder."""
        return self._turns.fence(calling_thread())

    @fence.setter
    def fence(self, value: int) -> None:
        # Up to release 0.4 it was a plain attribute, which programs may assign.
        self._turns.set_fence(calling_thread(), value)

    @property
    def lost(self) -> bool:
        """True if the caller is known not to hold the lock."""
        turn = self._turns.find(calling_thread())
        return turn is None or not turn.is_held or turn.contender.lost

    def release(self) -> None:
        """Release the lock. Idempotent.

        Releasing it for another thread or task is deprecated; use ``take``.
        """
        caller = calling_thread()
        turn = self._turns.find(caller)
        if turn is None:
            return
        is_own = turn is self._turns.own(caller)
        self._end(turn)
        # Last, so that a warning that is turned into an error leaves no lock behind.
        if not is_own:
            warn("releasing a lock that another thread or task acquired", USE_A_HANDLE)

    def _end(self, turn: Turn[Contender]) -> None:
        if not self._turns.maybe_end(turn):
            return
        try:
            if turn.in_block and turn.is_held and turn.contender.was_lost():
                log_loss(self._prefix)
        finally:
            try:
                turn.contender.leave()
            finally:
                self._turns.note_rival(turn.caller)

    def __enter__(self) -> Self:
        block = self._turns.open_block(calling_thread())
        try:
            self.acquire()
            block.is_entered = True
        finally:
            if not block.is_entered:
                self._turns.close_block(block)
        return self

    def __exit__(self, *_: object) -> None:
        if (turn := self._turns.leave_block(calling_thread())) is not None:
            self._end(turn)


class Election(Lock):
    """Leader election: a lock whose holder publishes a value."""

    def campaign(self, value: str | bytes, timeout_s: float | None = None) -> bool:
        """Wait to become the leader; return False on timeout."""
        return self._acquire(value, deadline_after(timeout_s))

    @overload
    def lead(self, value: str | bytes, timeout_s: None = None) -> HeldLock: ...
    @overload
    def lead(self, value: str | bytes, timeout_s: float) -> HeldLock | None: ...
    def lead(
        self, value: str | bytes, timeout_s: float | None = None
    ) -> HeldLock | None:
        """Like ``campaign``, but return a handle as ``take`` does; None on timeout."""
        return self._take(value, deadline_after(timeout_s))

    def leader(self) -> KeyValue | None:
        """Return the leader's pair; its ``create_revision`` is the fencing token."""
        rows = self._store.range(prefix=self._prefix)
        candidates = [pair for pair in rows if is_contender(pair)]
        return min(candidates, key=lambda pair: pair.create_revision, default=None)
