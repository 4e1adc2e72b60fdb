"""Coroutines that do more than be awaited, and the methods that return them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import update_wrapper
from types import MethodType
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class CoroutineProxy(Coroutine[Any, Any, T], Generic[T]):
    """Base class for objects that ``await`` and ``create_task`` take as a coroutine."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, Any, T]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()


class CoroutineMethod:
    """Stands in for an ``async def`` method, but runs ``call`` as soon as it is called.

    ``inspect`` and ``unittest.mock`` still see a coroutine function. A plain wrapper
    would need ``inspect.markcoroutinefunction``, which Python 3.11 lacks.
    """

    def __init__(self, method: Callable[..., Any], call: Callable[..., Any]) -> None:
        update_wrapper(self, method, updated=())
        self.__func__ = function = getattr(method, "__func__", method)
        self.__code__ = function.__code__
        self.__defaults__ = function.__defaults__
        self.__kwdefaults__ = function.__kwdefaults__
        self.__annotations__ = function.__annotations__
        self._call = call

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._call(*args, **kwargs)
