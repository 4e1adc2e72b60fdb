"""Test stores for a plugin that keeps its data outside the directory that it is given."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from revstore.hookspecs import Plugin
from revstore.interfaces.backend import Backend
from revstore.plugin.descriptors import small_options

STORE = "{store}"
"""In an option's value, stands for a name that differs for each test store."""
MEMBER_KEYSPACE = "meta"
"""A keyspace in which every member's store has rows."""
ADVICE = (
    f"put {STORE} into the option that names the location, which gives each test store "
    "its own"
)
_PLACE_NAME = re.compile(
    r"(.*[-_])?(address|bucket|database|db|dir|directory|dsn|endpoint|host|location"
    r"|namespace|path|prefix|schema|table|uri|url)(e?s)?",
    re.IGNORECASE,
)


def with_store(options: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return the options for the test store called ``name``."""

    def fill(value: Any) -> Any:
        if isinstance(value, Mapping):
            return with_store(value, name)
        if isinstance(value, list):
            return list(map(fill, value))
        if isinstance(value, str) and STORE in value:
            return type(value)(value.replace(STORE, name))
        return value

    return {key: fill(value) for key, value in options.items()}


def fixed_places(plugin: Plugin, options: Mapping[str, Any]) -> list[str]:
    """Return the options that may put every test store into one and the same place.

    Opening a store to find out would already create it. So this goes by the options
    that have the placeholder in ``small_options``, or else by names and values.
    """
    if _with_placeholder(options):
        return []
    if declared := _with_placeholder(small_options(plugin)):
        return [name for name in options if name in declared]
    return [name for name, value in options.items() if _is_like_place(name, value)]


def _with_placeholder(options: Mapping[str, Any]) -> list[str]:
    filled = with_store(options, "")
    return [name for name, value in options.items() if value != filled[name]]


def _is_like_place(name: str, value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(_is_like_place(*entry) for entry in value.items())
    if isinstance(value, list):
        return any(_is_like_place(name, item) for item in value)
    if not isinstance(value, str) or not value:
        return False
    return "://" in value or _PLACE_NAME.fullmatch(name) is not None


def has_rows(backend: Backend, keyspace: str) -> bool:
    with backend.snapshot() as snapshot:
        return any(snapshot.scan(keyspace, b"", None))
