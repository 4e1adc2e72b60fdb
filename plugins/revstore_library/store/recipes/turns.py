"""Records which thread or task has acquired a lock object that several of them share.

Each acquisition has its own lease and key, so the store alone decides their order.
Changes here are single operations on collections: a mutex would not survive a fork or
a signal handler.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from weakref import WeakKeyDictionary

from revstore.common.fork import guard_forks, notice_fork
from revstore.errors import UsageError

C = TypeVar("C")


@dataclass(eq=False)
class Turn(Generic[C]):
    """One caller's wait for the lock, and then its time as the holder."""

    caller: object
    contender: C
    is_held: bool = False
    knows_of_loss: bool = False
    """The caller has seen that ``lost`` is true."""
    may_be_lost: bool = False
    """The end of its block cannot be told from that of a block that was lost."""


class Turns(Generic[C]):
    """The turns of this process; a forked or unpickled copy starts with none."""

    def __init__(self) -> None:
        self.after_fork_in_child()
        guard_forks(self)

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        self._active: dict[object, Turn[C]] = {}
        self._blocks: list[object] = []
        """The callers that are inside ``with lock``, in the order of their entries."""
        self._fences: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
        """The latest token of each caller that has had a turn; 0 if it never held."""

    def __reduce__(self) -> tuple[Any, ...]:
        return Turns, ()

    def begin(self, caller: object, contender: C) -> Turn[C]:
        """Raises UsageError if the caller would wait for itself."""
        if self.own(caller) is not None:
            raise UsageError(
                "this thread or task is already holding or waiting for the lock, which "
                "is not reentrant; release it first"
            )
        self._fences.setdefault(caller, 0)
        turn = self._active[caller] = Turn(caller, contender)
        return turn

    def hold(self, turn: Turn[C], fence: int) -> None:
        """Record that the turn has got the lock."""
        self._fences[turn.caller] = fence
        turn.is_held = True

    def end(self, turn: Turn[C]) -> None:
        """Forget a turn. Idempotent."""
        if self.own(turn.caller) is turn:
            self._active.pop(turn.caller, None)

    def own(self, caller: object) -> Turn[C] | None:
        """Return the turn that the caller has begun."""
        notice_fork()
        return self._active.get(caller)

    def fence(self, caller: object) -> int:
        """Return the caller's latest token, or 0 if it has never held the lock."""
        notice_fork()
        return self._fences.get(caller, 0)

    def is_bystander(self, caller: object) -> bool:
        """Return True if others have turns, and the caller has never had one."""
        notice_fork()
        return bool(self._active) and caller not in self._fences

    def enter_block(self, caller: object) -> None:
        self._blocks.append(caller)

    def leave_block(self, caller: object) -> Turn[C] | None:
        """Return the turn to end. Frameworks may leave a block on another thread."""
        own = self.own(caller)
        blocks = self._blocks.copy()
        if caller in blocks:
            self._blocks.remove(caller)
            return own
        if own is not None or not blocks:
            return own
        # Blocks overlap only if the older ones no longer hold the lock, and nothing says
        # which one is ending. Ending the oldest keeps the lock until all have ended.
        oldest, *newer = blocks
        self._blocks.remove(oldest)
        turn = self.own(oldest)
        if turn is not None:
            # The block that has lost the lock may be one that has yet to end.
            for other in filter(None, map(self.own, newer)):
                other.may_be_lost = True
        return turn
