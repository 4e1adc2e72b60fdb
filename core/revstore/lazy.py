"""Public names that are imported when they are first used (PEP 562)."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any


def lazy_names(
    package: str, exports: Mapping[str, str]
) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return the ``__getattr__`` and ``__dir__`` functions for a package.

    ``exports`` maps each ``revstore`` submodule to a space-separated list of names.
    ``name=attribute`` exports an alias, and a bare ``name=`` exports the module itself.
    """
    origins: dict[str, tuple[str, str]] = {}
    for submodule, names in exports.items():
        for text in names.split():
            name, renamed, attribute = text.partition("=")
            origins[name] = (submodule, attribute if renamed else name)

    def get(name: str) -> Any:
        if name not in origins:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        submodule, attribute = origins[name]
        module = import_module(f"revstore.{submodule}")
        value = getattr(module, attribute) if attribute else module
        setattr(sys.modules[package], name, value)
        return value

    return get, lambda: sorted(origins)
