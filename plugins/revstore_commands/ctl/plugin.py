"""The ``revstore ctl`` command."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    register(
        CommandPlugin(
            name="ctl",
            summary="Read, write and manage a cluster.",
            target="revstore_commands.ctl.commands:ctl",
        )
    )
