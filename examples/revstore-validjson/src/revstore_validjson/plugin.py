"""Registers the ``validjson`` policy."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import PolicyPlugin, hookimpl
from revstore.interfaces.policy import Policy
from revstore_validjson.declarations import Options


def make(options: Options) -> Policy:
    # Import here, so that listing plugins is fast and needs no library.
    from revstore_validjson.policy import SchemaPolicy

    return SchemaPolicy(options)


@hookimpl
def revstore_register_policy(register: Callable[[PolicyPlugin], None]) -> None:
    register(
        PolicyPlugin(
            name="validjson",
            summary="Checks values against a JSON schema.",
            options=Options,
            factory=make,
            api_version=2,
        )
    )
