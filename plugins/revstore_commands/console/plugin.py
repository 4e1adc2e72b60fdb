"""The ``revstore ui`` command."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    register(
        CommandPlugin(
            name="ui",
            summary="Serve a web console for a cluster on this machine.",
            target="revstore_commands.console.command:ui",
        )
    )
