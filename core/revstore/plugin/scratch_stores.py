"""Test stores for a plugin that keeps its data outside the directory that it is given."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from revstore.interfaces.backend import Backend

STORE = "{store}"
"""In an option's value, stands for a name that differs for each test store."""
MEMBER_KEYSPACE = "meta"
"""A keyspace in which every member's store has rows."""
ADVICE = (
    f"put {STORE} into the option that names the location, which gives each test store "
    "its own"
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


def has_rows(backend: Backend, keyspace: str) -> bool:
    with backend.snapshot() as snapshot:
        return any(snapshot.scan(keyspace, b"", None))
