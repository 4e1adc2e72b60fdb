"""Records the calls that a check makes, to show the steps leading up to a failure."""

from __future__ import annotations

from abc import ABCMeta
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from enum import Enum
from functools import wraps
from reprlib import Repr
from typing import Any, TypeVar

from revstore.interfaces.backend import KeyspaceBatch, WriteBatch

T = TypeVar("T")

STEPS_MAX = 12

_repr = Repr()
_repr.maxstring = _repr.maxother = 60
_repr.maxlist = _repr.maxtuple = 4


class _Recorder(ExitStack):
    """Patches plugin classes to log their calls, and restores them on exit."""

    def __init__(self) -> None:
        super().__init__()
        self.steps: deque[str] = deque(maxlen=STEPS_MAX)
        self._patched: set[type] = set()
        self._in_call = False

    def watch(self, cls: type) -> None:
        """Patch the methods that ``cls`` inherits from the plugin interfaces."""
        from unittest.mock import patch  # Slow to import, and rarely needed.

        if cls in self._patched or not isinstance(cls, ABCMeta):
            return
        self._patched.add(cls)
        for base in cls.__mro__:
            is_interface = base.__module__.startswith("revstore.interfaces.")
            for name, member in vars(base).items():
                if is_interface and callable(member) and not name.startswith("_"):
                    method = self._wrap(base.__name__.lower(), getattr(cls, name))
                    self.enter_context(patch.object(cls, name, method))

    def _wrap(self, owner: str, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(target: object, *args: object, **kwargs: object) -> Any:
            if self._in_call:
                return method(target, *args, **kwargs)
            parts = [format_value(value) for value in args]
            parts += [f"{name}={format_value(value)}" for name, value in kwargs.items()]
            self.steps.append(f"{owner}.{method.__name__}({', '.join(parts)})")
            self._in_call = True
            try:
                return recordable(method(target, *args, **kwargs))
            except Exception as exc:
                self.steps[-1] += f" raised {type(exc).__name__}"
                raise
            finally:
                self._in_call = False

        return call


_recorders: list[_Recorder] = []


@contextmanager
def recording() -> Iterator[deque[str]]:
    """Yield a live list of the most recent calls to ``recordable`` objects."""
    with _Recorder() as recorder:
        _recorders.append(recorder)
        recorder.callback(_recorders.remove, recorder)
        yield recorder.steps


def recordable(target: T) -> T:
    """Add a plugin object to the current recording, if any, and return it."""
    for recorder in _recorders:
        recorder.watch(type(target))
    return target


def format_value(value: object) -> str:
    if isinstance(value, WriteBatch):
        parts = [
            f"{name}: {action} {_repr.repr(changes)}"
            for name, keyspace in value.keyspaces.items()
            for action in KeyspaceBatch.__slots__
            if (changes := getattr(keyspace, action))
        ]
        return "; ".join(parts) or "empty batch"
    return value.name if isinstance(value, Enum) else _repr.repr(value)
