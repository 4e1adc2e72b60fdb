"""Shared registration code for the faulty plugins."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def make_hook(descriptor: Callable[..., Any], namespace: dict[str, Any]) -> Any:
    """Return a hook that registers each plugin class in a module under its own name."""

    def describe(cls: Any) -> object:
        return descriptor(
            name=cls.__name__,
            summary="",
            capabilities=cls.capabilities,
            factory=lambda *args: cls(*args[:-1]),  # The last argument is the options.
        )

    classes = [cls for cls in namespace.values() if hasattr(cls, "capabilities")]
    return lambda register: [register(describe(cls)) for cls in classes]
