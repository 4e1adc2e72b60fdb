"""Class decorators that add the old methods and arguments of stores and clients."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from importlib import import_module
from types import SimpleNamespace
from typing import Any, TypeVar

from revstore.common.coroutines import CoroutineMethod, CoroutineProxy
from revstore.deprecated.arguments import (
    Args,
    Keywords,
    accept,
    accept_first,
    accept_key_and_end,
)
from revstore.deprecated.warn import renamed, warn

C = TypeVar("C", bound=type[Any])


def old_reads(cls: C) -> C:
    """Decorate ``View``."""
    accept_key_and_end(cls, "range")
    accept_key_and_end(cls, "count")
    return cls


def old_store(cls: C) -> C:
    """Decorate ``BaseStore``."""
    accept_key_and_end(cls, "delete")
    accept_key_and_end(cls, "watch")
    accept_first(cls, "put_many", "pairs")
    for name in ("revoke", "keep_alive", "time_to_live"):
        accept_first(cls, name, "lease_id")
    grant = _grant_async if inspect.iscoroutinefunction(cls.lease) else _grant
    cls.grant = _old_method(grant, "grant()", "use lease(); its result has an id")
    return cls


def old_embedded_store(cls: C) -> C:
    """Decorate ``EmbeddedStore``."""
    if not inspect.iscoroutinefunction(hash_kv := cls.hash_kv):
        cls.replica = renamed(
            "store.replica", "use store.run(work)", lambda s: s.run(lambda r: r)
        )
        return cls

    def call(store: Any, revision: int = 0) -> _Hash:
        pinned = revision or store._head.revision
        return _Hash(hash_kv(store, revision), lambda: hash_kv(store, pinned))

    cls.hash_kv = CoroutineMethod(hash_kv, call)
    return cls


def old_client(cls: C) -> C:
    """Decorate ``Client``."""
    for name in ("get", "range", "count"):
        # Any number of arguments: the inherited method translates ``(key, end)``.
        accept(cls, name, "serializable", 3, _serializable)
    if hasattr(cls, "call_endpoint"):
        cls.call_at = _old_method(cls.call_endpoint, "call_at()", "use call_endpoint()")
        cls.keeper = renamed("client.keeper", "use lease.keep()", _keeper)
        cls.over = classmethod(_over)
    return cls


def old_permissions(cls: C) -> C:
    """Decorate ``AuthAdmin``."""
    accept_key_and_end(cls, "grant_permission", 3)
    accept_key_and_end(cls, "revoke_permission", 2)
    return cls


def old_lease(cls: C) -> C:
    """Decorate ``Lease``."""
    cls.alive_at = renamed("lease.alive_at", "use lease.lost", lambda x: x._alive_at)
    return cls


def old_rows(cls: C) -> C:
    """Decorate ``AsyncRows``, which replaced an asynchronous generator."""
    cls.aclose = _old_method(cls.close, "aclose()", "use close(), or async with")
    return cls


def drop_old_settings(settings: Keywords) -> None:
    """Remove the arguments of ``open`` that have no effect."""
    if settings.pop("certificate_users", None) is not None:
        warn("open(certificate_users=)", "it has no effect, so remove it")


def _old_method(method: Callable[..., Any], old: str, advice: str) -> Any:
    def call(*args: Any, **keywords: Any) -> Any:
        warn(old, advice)
        return method(*args, **keywords)

    call.__doc__ = f"Deprecated; {advice}."
    is_async = inspect.iscoroutinefunction(method)
    return CoroutineMethod(method, call) if is_async else call


def _grant(store: Any, ttl_s: int, *, lease_id: int = 0) -> int:
    return int(store.lease(ttl_s, lease_id=lease_id))


async def _grant_async(store: Any, ttl_s: int, *, lease_id: int = 0) -> int:
    return int(await store.lease(ttl_s, lease_id=lease_id))


def _serializable(args: Args, keywords: Keywords) -> Args:
    if "serializable" not in keywords:
        return args
    warn("serializable=", "use client.with_options(serializable=True)")
    return (args[0].with_options(serializable=keywords.pop("serializable")), *args[1:])


def _keeper(client: Any) -> Any:
    renewer = client._connection.owner.resources.renewer
    return SimpleNamespace(
        keep=lambda lease: lease.keep(),
        release=renewer.release,
        once=renewer.renew_once,
    )


def _over(cls: Any, caller: Any, options: Any, random: Any) -> Any:
    warn("AsyncClient.over()", "use revstore.aio.connect(open_channel=...)")
    return import_module(cls.__module__).client_for(caller, options)


class _Hash(CoroutineProxy[Any]):
    """The result of ``hash_kv``, which the embedded store used to return directly."""

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, Any],
        as_of_call: Callable[[], Coroutine[Any, Any, Any]],
    ) -> None:
        super().__init__(coroutine)
        self._as_of_call = as_of_call

    @cached_property
    def _result(self) -> Any:
        self.close()
        warn("hash_kv() without await", "await it")
        # The caller's loop is blocked, but an embedded store works with any loop.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, self._as_of_call()).result()

    hash = property(lambda self: self._result.hash)
    revision = property(lambda self: self._result.revision)
    compact_revision = property(lambda self: self._result.compact_revision)

    def __eq__(self, other: object) -> bool:
        if other is self or not hasattr(type(other), "compact_revision"):
            return other is self
        return bool(other == self._result)

    __hash__ = object.__hash__
