"""Registers ``revstore serve`` and ``revstore config``."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl

SUMMARIES = {"serve": "Run a server.", "config": "Check and show the configuration."}


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    for name, summary in SUMMARIES.items():
        target = f"revstore_commands.serve.commands:{name}"
        register(CommandPlugin(name=name, summary=summary, target=target))
