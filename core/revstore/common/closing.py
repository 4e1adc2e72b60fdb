"""Base classes for closeable objects, and a warning for unclosed objects."""

from __future__ import annotations

import sys
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from types import FrameType
from typing import Any, ParamSpec, Self, TypeVar

from revstore.common.coroutines import CoroutineMethod, CoroutineProxy

_INTERNAL_PACKAGES = frozenset(
    {"asyncio", "contextlib", "functools", "importlib", "revstore"}
)


class Closing(ABC):
    """A context manager that calls ``close`` on exit."""

    @abstractmethod
    def close(self) -> None:
        """Release all resources."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClosing(ABC):
    """An asynchronous context manager that calls ``close`` on exit."""

    @abstractmethod
    async def close(self) -> None:
        """Release all resources."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


S = TypeVar("S", bound=AbstractAsyncContextManager[Any])
P = ParamSpec("P")


class AsyncOpening(CoroutineProxy[S]):
    """A store or lease that is being opened: ``await`` it, or use ``async with``."""

    async def __aenter__(self) -> S:
        self._opened = await self
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *error: Any) -> None:
        await self._opened.__aexit__(*error)


def opening(
    method: Callable[P, Coroutine[Any, Any, S]],
) -> Callable[P, AsyncOpening[S]]:
    """Let ``async with`` use the result of an ``async def`` method directly."""
    return CoroutineMethod(method, lambda *a, **k: AsyncOpening(method(*a, **k)))


def caller_frame() -> FrameType:
    """Return the frame in which the application called into revstore."""
    frame = sys._getframe(1)
    while frame.f_back is not None:
        package = str(frame.f_globals.get("__name__", "")).partition(".")[0]
        if package.partition("_")[0] not in _INTERNAL_PACKAGES:
            break
        frame = frame.f_back
    return frame


def caller_location() -> str:
    """Return the ``file:line`` where the application called into revstore."""
    frame = caller_frame()
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


def warn_unclosed(kind: str, opened_at: str, source: object) -> None:
    """Warn that an object was dropped without ``close``; called by ``__del__``."""
    warnings.warn(
        f"unclosed {kind}, opened at {opened_at}; close it, or use a with block",
        ResourceWarning,
        stacklevel=3,
        source=source,
    )
