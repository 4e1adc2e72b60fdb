# Generated from revstore_library/store/recipes/aio/leadership.py by tests.tools.make_sync; do not edit.
"""The handle for one term as an election's leader."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Never

from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import UsageError
from revstore_library.store.background import Background
from revstore_library.store.recipes.cancellation import Cancellation
from revstore_library.store.recipes.sync.contender import Contender
from revstore_library.store.recipes.sync.held_lock import HeldLock
from revstore_library.store.txn import Compare

LOG = logs.get(__name__)


class Leadership(HeldLock):
    """One term as the leader, from an election's ``lead`` or ``run``."""

    def __init__(self, contender: Contender, cancellation: Cancellation) -> None:
        super().__init__(contender)
        self._cancellation = cancellation
        self._listeners: list[Background] = []

    @property
    def holds(self) -> Compare[Never]:
        """A transaction condition that is true until this term ends.

        Raises UsageError in a forked child.
        """
        holds = super().holds
        if super().lost:
            # A restore can bring our key back, but no revision is negative.
            return replace(holds, operator="<", operand=0)
        return holds

    @property
    def lost(self) -> bool:
        """True if the term is known to have ended, or after the election's ``cancel``."""
        return super().lost or self._cancellation.is_set

    def proclaim(self, value: str | bytes) -> None:
        """Change the leader's value, without an election.

        Raises:
            LockLostError: the term has ended.
            OutcomeUnknown: the response was lost; it is safe to repeat the call.
        """
        self._contender.publish(value)

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call a function once, on another thread or task, when ``lost`` turns true.

        That includes a release, which waits for the callback.
        """
        if not callable(callback) or inspect.iscoroutinefunction(callback):
            raise UsageError(f"on_lost needs a plain function, got {callback!r}")

        def listen() -> None:
            self.wait_lost()
            try:
                callback()
            except Exception:
                LOG.exception(f"the callback {callback!r} of on_lost has failed")

        self._listeners.append(Background(listen))

    def _give_up(self, *, raises: bool) -> None:
        try:
            for listener in self._listeners:
                listener.join()
        finally:
            super()._give_up(raises=raises)
