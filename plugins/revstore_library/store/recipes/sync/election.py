# Generated from revstore_library/store/recipes/aio/election.py by tests.tools.make_sync; do not edit.
"""Elections, and the life cycle of their leaders."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import overload

from revstore import errors
from revstore.common import logs
from revstore.errors import ClosedError, GuardFailedError, RevstoreError, UsageError
from revstore_library.store.arguments import deadline_after
from revstore_library.store.background import Flow
from revstore_library.store.recipes.cancellation import CampaignCanceledError
from revstore_library.store.recipes.lock_lost import LockLostError, lock_name
from revstore_library.store.recipes.sync.access import (
    RETRY_S,
    is_temporary,
    requiring_leader,
    wait_until,
)
from revstore_library.store.recipes.sync.contender import Contender, read_keys
from revstore_library.store.recipes.sync.leadership import Leadership
from revstore_library.store.recipes.sync.lock import Lock
from revstore_library.store.recipes.sync.observer import Observer, find_leader
from revstore_library.store.values import KeyValue

LOG = logs.get(__name__)


class Election(Lock):
    """Leader election: a lock whose holder publishes a value."""

    _has_joined = False
    """True once the store has accepted a campaign of ``run``."""

    def run(
        self,
        value: str | bytes,
        work: Callable[[Leadership], object],
    ) -> None:
        """Call ``work(leadership)`` for each term as the leader, and campaign again.

        When a term is lost, a coroutine is cancelled. A synchronous function runs on
        the caller's thread, and must return once ``leadership.lost`` is true. No
        campaign begins until the work has ended.

        If the work fails because the term is lost or the store is unavailable, it
        starts over in a new term. Any other exception propagates.

        This returns after ``cancel``, once the store is closed, or if the work returns
        while it still leads. In each case it resigns first.
        """
        if not callable(work):
            raise UsageError(f"run needs the function itself, not its result {work!r}")
        while not self._is_over():
            try:
                if self._serve(self._win_term(value), work):
                    return
            except Exception as error:
                if not self._can_outlast(error):
                    raise
                if not self._is_over():
                    name = lock_name(self._prefix)
                    LOG.warn(f"campaigning for {name!r} again, after {error!r}")
                wait_until(self._is_over, RETRY_S)

    def _win_term(self, value: str | bytes) -> Contender:
        """Campaign, and wait for room if the store has become full since the start."""
        has_warned = False
        while True:
            contender = self._make_contender(value)
            try:
                contender.contend(None)
                return contender
            except errors.ApiError as error:
                has_joined = self._has_joined or contender.has_joined
                # A refusal of the very first campaign may be a mistake in the setup.
                if not (has_joined and _is_refusal(error)):
                    raise
                if not has_warned:
                    name = lock_name(self._prefix)
                    LOG.warn(f"cannot campaign for {name!r}, and keeps trying: {error}")
                has_warned = True
            finally:
                self._has_joined |= contender.has_joined
            wait_until(self._is_over, RETRY_S)

    def _serve(
        self,
        contender: Contender,
        work: Callable[[Leadership], object],
    ) -> bool:
        """Run the work for one term, and resign; return True if the work is done."""
        leadership = Leadership(contender, self._cancellation)
        try:
            Flow.call_stoppable(work, leadership, leadership.on_lost)
            return not (leadership.lost or contender.was_lost())
        except Exception as error:
            is_expected = _consists_of(error, _can_follow_loss)
            if is_expected and (leadership.lost or contender.was_lost()):
                return False
            raise
        finally:
            # A write whose outcome is unknown must not land in our next term.
            leadership._release(raises=False)

    def _is_over(self) -> bool:
        return self._cancellation.is_set or self._store._connection.is_closed

    def _can_outlast(self, error: Exception) -> bool:
        if self._store._connection.is_closed:
            return _consists_of(error, lambda part: isinstance(part, RevstoreError))
        if isinstance(error, CampaignCanceledError):
            return self._cancellation.is_set
        return _consists_of(error, is_temporary) and not self._store._connection.forked

    def campaign(self, value: str | bytes, timeout_s: float | None = None) -> bool:
        """Wait to become the leader; return False on timeout.

        Raises CampaignCanceledError after ``cancel``.
        """
        return self._acquire(value, deadline_after(timeout_s))

    @overload
    def lead(self, value: str | bytes, timeout_s: None = None) -> Leadership: ...
    @overload
    def lead(self, value: str | bytes, timeout_s: float) -> Leadership | None: ...
    def lead(
        self, value: str | bytes, timeout_s: float | None = None
    ) -> Leadership | None:
        """Like ``campaign``, but return a handle as ``take`` does; None on timeout."""
        contender = self._win(value, deadline_after(timeout_s))
        if contender is None:
            return None
        return Leadership(contender, self._cancellation)

    def proclaim(self, value: str | bytes) -> None:
        """Change the value with which this thread or task leads.

        Raises:
            LockLostError: it leads no longer.
            UsageError: it has not won with ``campaign``; a handle has this method too.
        """
        self._own_contender().publish(value)

    def cancel(self) -> None:
        """Withdraw this candidate for good; safe in any thread or signal handler.

        Campaigns raise CampaignCanceledError, and ``run`` and ``observe`` end. That
        takes half a second, and in an outage the timeouts of their last calls. A
        handle is ``lost``, but leads until it is released.
        """
        self._cancellation.set()

    def leader(self) -> KeyValue | None:
        """Return the leader's pair; its ``create_revision`` is the fencing token."""
        return find_leader(read_keys(self._store, self._prefix))

    def observe(
        self, timeout_s: float | None = None
    ) -> Generator[KeyValue | None, None]:
        """Yield what ``leader`` returns, now and whenever it changes.

        It outlasts outages, compactions and restores, which can hide short terms. It
        ends after ``cancel``, once the store is closed, or after ``timeout_s`` without
        a change.
        """
        store = requiring_leader(self._store)
        return Observer(store, self._prefix, self._is_over, timeout_s).leaders()


def _is_refusal(error: errors.ApiError) -> bool:
    kinds = (errors.RefusedError, errors.DiskFullError)
    return isinstance(error, kinds) or error == errors.NO_SPACE


def _can_follow_loss(error: BaseException) -> bool:
    # A callback of ``on_lost`` may have closed what the work was reading.
    kinds = (GuardFailedError, LockLostError, ClosedError)
    return isinstance(error, kinds) or is_temporary(error)


def _consists_of(error: BaseException, test: Callable[[BaseException], bool]) -> bool:
    """Apply a test to an error, or to all that a task group has collected."""
    if isinstance(error, BaseExceptionGroup):
        return all(_consists_of(part, test) for part in error.exceptions)
    return test(error)
