"""Translates old arguments to today's, for methods and for constructors."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

import msgspec

from revstore.common.coroutines import CoroutineMethod
from revstore.deprecated.warn import warn

Args = tuple[Any, ...]
Keywords = dict[str, Any]
Translate = Callable[[Args, Keywords], Args]
"""Changes the keywords in place, and returns the positional arguments."""

_TO_LAST_KEY = (b"\0", "\0")
_EMPTY = (b"", "")


def accept(cls: type, name: str, keyword: str, count: int, old: Translate) -> None:
    """Apply ``old`` to calls that have ``keyword`` or over ``count`` arguments."""
    method = getattr(cls, name)

    @wraps(method, updated=())
    def call(*args: Any, **keywords: Any) -> Any:
        if len(args) > count or keyword in keywords:
            args = old(args, keywords)
        return method(*args, **keywords)

    is_async = inspect.iscoroutinefunction(method)
    wrapper: Any = CoroutineMethod(method, call) if is_async else call
    wrapper.translate_old = old
    setattr(cls, name, wrapper)


def translate_here(method: Any, args: Args, keywords: Keywords) -> Args:
    """Translate for a bound method that will run on a thread without the caller."""
    old: Translate | None = getattr(method, "translate_old", None)
    return args if old is None else old((method.__self__, *args), keywords)[1:]


def accept_key_and_end(cls: type, name: str, position: int = 1) -> None:
    """Accept ``(key, end)``, where the key is at ``position`` and self is at 0."""

    def translate(args: Args, keywords: Keywords) -> Args:
        extra = args[position:]
        if not extra and "key" not in keywords:
            return args
        given = dict(zip(("key", "end"), extra, strict=False))
        if len(extra) > 2 or given.keys() & keywords.keys():
            return args  # The method raises TypeError.
        merged = keywords | given
        key, end = merged.pop("key", None), merged.pop("end", None)
        if len(extra) < 2 and (key is None or end is None):
            return args
        if merged.pop("start", None) is not None:
            keywords |= given  # The method rejects the combination.
            return args[:position]
        if end is None and name in ("range", "count"):
            end = None if key is None else b"\0"
        keywords.clear()
        keywords |= merged | key_and_end(name, key, end)
        return args[:position]

    accept(cls, name, "end", position + 1, translate)


def key_and_end(call: str, key: Any, end: Any) -> Keywords:
    """Return today's selection for a key and an end in etcd's form."""
    warn(f"{call}(key, end)", f"use {call}(start=..., end=...)")
    if end is None:
        return {"key": key}
    if key in _EMPTY and call.lower() == "delete":
        return {"key": key}  # This has always been an error.
    if end in _EMPTY:
        return {"key": b"\0" if key is None else key}
    return {
        "start": b"" if key is None else key,
        "end": None if end in _TO_LAST_KEY else end,
    }


def accept_first(cls: type, name: str, keyword: str) -> None:
    """Accept the first argument under the name that it used to have."""

    def translate(args: Args, keywords: Keywords) -> Args:
        if len(args) > 1:
            return args
        warn(f"{name}({keyword}=)", "pass the argument by position")
        return (*args, keywords.pop(keyword))

    accept(cls, name, keyword, 2, translate)


class OldFields(msgspec.StructMeta):
    """Metaclass for structs whose constructor had other arguments.

    msgspec allows neither ``__init__`` nor ``__new__``. A class decorator sets the
    ``_translate_old`` function.
    """

    _translate_old: Translate

    def __call__(self, *args: Any, **keywords: Any) -> Any:
        try:
            return super().__call__(*args, **keywords)
        except TypeError as exc:
            new_keywords = dict(keywords)
            new_args = self._translate_old(args, new_keywords)
            if new_args is args and new_keywords.keys() == keywords.keys():
                raise exc
        return super().__call__(*new_args, **new_keywords)
