"""Deprecation warnings that point at the application's code."""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Callable
from typing import Any

from revstore.common.closing import caller_frame


def warn(old: str, advice: str) -> None:
    """Warn at the line where the application called into revstore."""
    frame = caller_frame()
    _emit(old, advice, frame.f_globals, frame.f_code.co_filename, frame.f_lineno)


def warn_at(function: Callable[..., Any], old: str, advice: str) -> None:
    """Warn at the definition of a plugin's function, for calls that revstore makes."""
    function = inspect.unwrap(function)
    if not inspect.isfunction(function):
        warn(old, advice)
        return
    code = function.__code__
    _emit(old, advice, function.__globals__, code.co_filename, code.co_firstlineno)


def renamed(old: str, advice: str, read: Callable[[Any], Any]) -> property:
    """Return a property that warns, and then calls ``read`` with the object."""

    def get(self: Any) -> Any:
        warn(old, advice)
        return read(self)

    return property(get, doc=f"Deprecated; {advice}.")


def _emit(old: str, advice: str, names: dict[str, Any], file: str, line: int) -> None:
    warnings.warn_explicit(
        f"{old} is deprecated; {advice}",
        DeprecationWarning,
        file,
        line,
        names.get("__name__", "<unknown>"),
        names.setdefault("__warningregistry__", {}),
    )
