"""Names the permission that a request needs, which a server's refusal does not."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from revstore_commands.console import actions, editing, keys

Need = Callable[[Any], str]
"""Takes a route's query, and returns the end of the sentence "The user needs ..."."""


def root(_: object) -> str:
    return "the root role"


def read_any(_: object) -> str:
    return "permission to read some keys"


def read_prefix(query: keys.PrefixQuery) -> str:
    if not query.prefix:
        return read_any(query)
    return f"permission to read keys that start with '{query.prefix}'"


def read_key(query: keys.KeyQuery) -> str:
    return f"permission to read '{query.key}'"


def change_key(query: editing.DeleteQuery) -> str:
    return f"permission to read and write '{query.key}'"


def read_leased_keys(_: object) -> str:
    return "permission to read the keys of every lease"


def run_action(query: actions.PreviewQuery | actions.ApplyQuery) -> str:
    return actions.describe_need(query.action)
