"""Commands that plugins add to the command line.

Invariants:

1. The entry points have their own group, so that finding commands imports no
   storage plugin. Their modules import nothing heavy; a command is imported when used.
2. A broken module affects only its own commands.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec
import pluggy

from revstore import hookspecs
from revstore.errors import PluginError
from revstore.hookspecs import COMMANDS_GROUP, GROUP, CommandPlugin
from revstore.plugin.sources import Source, installed_sources

if TYPE_CHECKING:
    import click


class Command(msgspec.Struct, frozen=True):
    """A command and the distribution that provides it."""

    plugin: CommandPlugin
    distribution: str

    @property
    def summary(self) -> str:
        """One-line summary for the help output."""
        return self.plugin.summary

    def load(self) -> click.Command:
        """Import and return the click command.

        Raises:
            PluginError: it cannot be imported; the message names the extra to install.
        """
        module, _, name = self.plugin.target.partition(":")
        try:
            command: click.Command = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError) as exc:
            extra = f"[{self.plugin.extra}]" if self.plugin.extra else ""
            raise PluginError(
                f"the command {self.plugin.name!r} cannot be imported ({exc}); install "
                f"it with: pip install '{self.distribution}{extra}'"
            ) from exc
        return command


def find_commands(
    environ: Mapping[str, str] | None = None,
) -> tuple[dict[str, Command], list[str]]:
    """Return all installed commands by name, and any problems loading them.

    If two commands share a name, the distribution that sorts first wins.
    """
    commands: dict[str, Command] = {}
    problems = []
    for source in installed_sources(
        os.environ if environ is None else environ, COMMANDS_GROUP
    ):
        try:
            plugins = _registered_by(source)
        except Exception as exc:
            problems.append(
                f"the commands of {source.describe()} cannot be used: "
                f"{type(exc).__name__}: {exc}"
            )
            continue
        for plugin in plugins:
            command = Command(plugin, source.distribution)
            if commands.setdefault(plugin.name, command) != command:
                problems.append(
                    f"the command {plugin.name!r} of {source.distribution} is hidden by "
                    f"that of {commands[plugin.name].distribution}"
                )
    return commands, problems


def _registered_by(source: Source) -> list[CommandPlugin]:
    manager = pluggy.PluginManager(GROUP)
    manager.add_hookspecs(hookspecs)
    manager.register(importlib.import_module(source.module))
    manager.check_pending()
    plugins: list[CommandPlugin] = []
    manager.hook.revstore_register_command(register=plugins.append)
    return plugins
