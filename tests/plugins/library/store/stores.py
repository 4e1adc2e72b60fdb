"""Helpers, including an adapter that runs asyncio tests on synchronous stores."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import revstore
import revstore.aio
from revstore import recipes
from revstore.aio import AsyncStore

END = object()
Open = Callable[..., Awaitable[AsyncStore]]


async def call_in_thread(
    function: Callable[..., Any], *args: Any, **kwargs: Any
) -> Any:
    return as_async(await asyncio.to_thread(function, *args, **kwargs))


def as_async(value: Any) -> Any:
    """Wrap the library's synchronous objects, and pass anything else through."""
    for kind in type(value).__mro__:
        name = f"Async{kind.__name__}"
        async_type = getattr(revstore.aio, name, None) or getattr(recipes, name, None)
        if async_type is not None and kind.__module__.startswith("revstore"):
            return AsyncAdapter(value, async_type)
    return AsyncAdapter(value, AsyncGenerator) if inspect.isgenerator(value) else value


class AsyncAdapter:
    """Runs blocking calls in threads, so that several can wait at the same time."""

    def __init__(self, inner: Any, async_type: type) -> None:
        self.inner = inner
        self._async_type = async_type

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.inner, name)
        if not callable(value):
            return as_async(value)
        if not inspect.iscoroutinefunction(getattr(self._async_type, name)):
            return lambda *args, **kwargs: as_async(value(*args, **kwargs))
        return partial(call_in_thread, value)

    def __index__(self) -> int:
        return int(self.inner.__index__())

    def __aiter__(self) -> AsyncAdapter:
        return self

    async def __anext__(self) -> Any:
        item = await asyncio.to_thread(next, self.inner, END)
        if item is END:
            raise StopAsyncIteration
        return as_async(item)

    async def __aenter__(self) -> AsyncAdapter:
        await asyncio.to_thread(self.inner.__enter__)
        return self

    async def __aexit__(self, *exc: object) -> None:
        await asyncio.to_thread(self.inner.__exit__, *exc)


class LockAdapter:
    """Gives each task a thread of its own, since a lock answers only its holder."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self._threads: WeakKeyDictionary[Any, ThreadPoolExecutor] = WeakKeyDictionary()

    def _thread(self) -> ThreadPoolExecutor:
        return self._threads.setdefault(asyncio.current_task(), ThreadPoolExecutor(1))

    async def _call(self, name: str, *args: Any, **kwargs: Any) -> Any:
        call = self._thread().submit(getattr(self.inner, name), *args, **kwargs)
        return as_async(await asyncio.wrap_future(call))

    def __getattr__(self, name: str) -> Any:
        if isinstance(getattr(type(self.inner), name), property):
            return self._thread().submit(getattr, self.inner, name).result()
        return partial(self._call, name)

    async def __aenter__(self) -> LockAdapter:
        await self._call("__enter__")
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._call("__exit__", *exc)


def make_recipe(name: str, store: Any, *args: Any, **kwargs: Any) -> Any:
    """Create a synchronous or asynchronous recipe, whichever matches the store."""
    if isinstance(store, AsyncAdapter):
        recipe = getattr(recipes, name)(store.inner, *args, **kwargs)
        is_lock = isinstance(recipe, recipes.Lock)
        return LockAdapter(recipe) if is_lock else as_async(recipe)
    return getattr(recipes, f"Async{name}")(store, *args, **kwargs)


def unwrapped(value: Any) -> Any:
    """Return the library's own object, to pass to one of its methods."""
    return value.inner if isinstance(value, AsyncAdapter | LockAdapter) else value


def as_function(store: Any, function: Callable[[Any], Awaitable[Any]]) -> Any:
    """Return a coroutine function as the kind of function that the store calls."""
    if not isinstance(store, AsyncAdapter):
        return function
    loop = asyncio.get_running_loop()

    async def call(argument: Any) -> Any:
        return await function(as_async(argument))

    return lambda each: asyncio.run_coroutine_threadsafe(call(each), loop).result()
