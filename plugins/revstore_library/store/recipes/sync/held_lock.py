# Generated from revstore_library/store/recipes/aio/held_lock.py by tests.tools.make_sync; do not edit.
"""The handle for one acquisition of a lock."""

from __future__ import annotations

import os
from typing import Never, NoReturn, Self

from revstore.errors import UsageError
from revstore_library.store.recipes.sync.access import wait_until
from revstore_library.store.recipes.sync.contender import Contender
from revstore_library.store.txn import Compare


class HeldLock:
    """One acquisition of a lock, returned by ``take``; a context manager.

    Any thread or task may use it, and it never refers to another acquisition.
    In a forked child it holds nothing, and releasing it has no effect.
    """

    def __init__(self, contender: Contender) -> None:
        self._contender = contender
        self._pid = os.getpid()
        self._is_released = False

    @property
    def holds(self) -> Compare[Never]:
        """A transaction condition that is true until this acquisition ends.

        Raises UsageError in a forked child.
        """
        if self._pid != os.getpid():
            raise UsageError(f"this lock is held by process {self._pid}")
        return self._contender.holds

    @property
    def fence(self) -> int:
        """The fencing token: a revision that increases with each new holder."""
        return self._contender.fence

    @property
    def lost(self) -> bool:
        """True if this acquisition is known to have ended."""
        return self._is_released or self._contender.lost

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until ``lost`` is true; return False on timeout."""
        return wait_until(lambda: self.lost, timeout_s)

    def release(self) -> None:
        """Release the lock. Further calls have no effect.

        Raises:
            LockLostError: its lease had expired, or its key was deleted.
        """
        self._release(raises=True)

    def _release(self, *, raises: bool) -> None:
        if self._is_released or self._pid != os.getpid():
            return
        self._is_released = True
        self._give_up(raises=raises)

    def _give_up(self, *, raises: bool) -> None:
        self._contender.release(raises=raises)

    def __enter__(self) -> Self:
        if self._is_released:
            raise UsageError("this handle was released; call take() for a new one")
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # The block's own exception must not be replaced.
        self._release(raises=kind is None)

    def __reduce__(self) -> NoReturn:
        raise UsageError(
            "a held lock stays in its process; pass its holds or its fence"
        )

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._contender.prefix!r} fence={self.fence}>"
