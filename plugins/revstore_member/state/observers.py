"""An event that any number of callbacks can observe."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, ParamSpec

P = ParamSpec("P")


class Observers(Generic[P]):
    """Callbacks, which are called in the order in which they were added."""

    __slots__ = ("_callbacks",)

    def __init__(self) -> None:
        self._callbacks: dict[Callable[P, object], None] = {}

    def __len__(self) -> int:
        return len(self._callbacks)

    def add(self, callback: Callable[P, object]) -> None:
        self._callbacks[callback] = None

    def discard(self, callback: Callable[P, object]) -> None:
        self._callbacks.pop(callback, None)

    def notify(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call each callback. It may add or discard callbacks, for the next time."""
        for callback in tuple(self._callbacks):
            callback(*args, **kwargs)
