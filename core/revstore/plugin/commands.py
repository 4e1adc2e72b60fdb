"""Commands that plugins add to the command line.

Invariants:

1. The entry points have a group of their own, so that finding commands imports no
   storage plugin. Their modules import nothing heavy; a command is imported when used.
2. A module that is broken costs its own commands, and no others.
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
    """A command and the distribution that brings it."""

    plugin: CommandPlugin
    distribution: str

    @property
    def summary(self) -> str:
        """Its line in the help."""
        return self.plugin.summary

    def load(self) -> click.Command:
        """Import and return the click command.

        Raises:
            PluginError: it cannot be imported; the message names the extra to install.
        """
        module, _, name = self.plugin.target.partition(":")
        try:
            found: click.Command = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError) as exc:
            extra = f"[{self.plugin.extra}]" if self.plugin.extra else ""
            raise PluginError(
                f"the command {self.plugin.name!r} cannot be imported ({exc}); install "
                f"it with: pip install '{self.distribution}{extra}'"
            ) from exc
        return found


def find_commands(
    environ: Mapping[str, str] | None = None,
) -> tuple[dict[str, Command], list[str]]:
    """Commands of all installed distributions by name, and what is wrong with others.

    Of two commands with one name, the first by name of the distribution counts.
    """
    commands: dict[str, Command] = {}
    problems = []
    for source in installed_sources(
        os.environ if environ is None else environ, COMMANDS_GROUP
    ):
        try:
            found = _registered_by(source)
        except Exception as exc:
            problems.append(
                f"the commands of {source.describe()} cannot be used: "
                f"{type(exc).__name__}: {exc}"
            )
            continue
        for plugin in found:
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
    found: list[CommandPlugin] = []
    manager.hook.revstore_register_command(register=found.append)
    return found
