"""Class decorators that keep plugins for the interfaces of release 0.1 working."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from importlib import import_module
from typing import Any, TypeVar

from revstore.deprecated.arguments import Args, Keywords
from revstore.deprecated.warn import renamed, warn, warn_at

C = TypeVar("C", bound=type[Any])


def old_backend(cls: C) -> C:
    """Accept subclasses of ``Backend`` whose ``compact`` returns None."""

    base: Any = cls

    def on_subclass(subclass: Any, /, **keywords: Any) -> None:
        super(base, subclass).__init_subclass__(**keywords)
        compact = subclass.compact
        is_plain = not inspect.isgeneratorfunction(compact)
        if is_plain and not hasattr(compact, "always_steps"):
            subclass.compact = _always_steps(compact)

    base.__init_subclass__ = classmethod(on_subclass)
    return cls


def _always_steps(compact: Callable[..., Any]) -> Any:
    @wraps(compact)
    def call(backend: Any) -> Any:
        if (steps := compact(backend)) is not None:
            return steps
        warn_at(compact, "a Backend.compact() that returns None", "make it a generator")
        return (None for _ in ())

    vars(call)["always_steps"] = True
    return call


def old_capabilities(cls: C) -> C:
    """Decorate ``BackendCapabilities``."""
    advice = "every backend must accept values of up to VALUE_BYTES_MAX"

    def translate(args: Args, keywords: Keywords) -> Args:
        if keywords.pop("value_bytes_max", None) is not None:
            warn("value_bytes_max", advice)
        return args

    cls._translate_old = staticmethod(translate)
    cls.value_bytes_max = renamed(
        "value_bytes_max",
        advice,
        lambda _: import_module(cls.__module__).VALUE_BYTES_MAX,
    )
    return cls


def old_keyspace_batch(cls: C) -> C:
    """Decorate ``KeyspaceBatch``. The hint never changed the result of a write."""
    text = "KeyspaceBatch.ascending", "it is always False"
    cls.ascending = renamed(*text, lambda _: False).setter(lambda *_: warn(*text))
    return cls


def old_peer_tls(cls: C) -> C:
    """Decorate ``PeerTls``."""
    text = "PeerTls.allowed_names", "use allowed_cns or allowed_hostnames"

    def translate(args: Args, keywords: Keywords) -> Args:
        if "allowed_names" in keywords and "allowed_cns" not in keywords:
            warn(*text)
            keywords["allowed_cns"] = keywords.pop("allowed_names")
        return args

    cls._translate_old = staticmethod(translate)
    cls.allowed_names = renamed(*text, lambda x: (*x.allowed_cns, *x.allowed_hostnames))
    return cls
