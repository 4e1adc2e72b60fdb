"""The ``revstore demo`` command."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    register(
        CommandPlugin(
            name="demo",
            summary="Run a local cluster to try revstore.",
            target="revstore_commands.demo.command:demo",
        )
    )
