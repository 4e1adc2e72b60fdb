"""Commands that plugins add to the CLI.

They have their own entry point group, so finding them does not import other plugins.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from revstore.common.extras import install_hint
from revstore.errors import PluginError
from revstore.hookspecs import COMMANDS_GROUP, CommandPlugin
from revstore.plugin.load import load_descriptors
from revstore.plugin.sources import (
    CORE_DISTRIBUTION,
    SERVER_COMMANDS,
    Source,
    installed_sources,
)

if TYPE_CHECKING:
    import click


class Command(msgspec.Struct, frozen=True):
    """A command and the distribution that provides it."""

    plugin: CommandPlugin
    distribution: str

    @property
    def summary(self) -> str:
        return self.plugin.summary

    def load(self) -> click.Command:
        """Import and return the click command.

        Raises:
            PluginError: it cannot be imported; the message names the extra to install.
        """
        import click

        module, _, name = self.plugin.target.partition(":")
        try:
            command = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError) as exc:
            hint = install_hint(self.plugin.extra, self.distribution)
            raise PluginError(
                f"the command {self.plugin.name!r} cannot be imported ({exc}); install "
                f"it with: {hint}"
            ) from exc
        if not isinstance(command, click.Command):
            raise PluginError(
                f"the target of the command {self.plugin.name!r} must be a click "
                f"command; report this bug to {self.distribution}"
            )
        return command


def find_commands(
    environ: Mapping[str, str] | None = None, *, name: str = ""
) -> tuple[dict[str, Command], list[str]]:
    """Return all installed commands by name, and any problems loading them.

    If two commands share a name, revstore's own wins, or else the entry point that sorts
    first. If ``name`` is one of revstore's own, no other plugin is imported.
    """
    commands: dict[str, Command] = {}
    problems = []
    environ = os.environ if environ is None else environ
    for source in _find_sources(environ, name):
        try:
            hook = "revstore_register_command"
            plugins = load_descriptors(source, hook, CommandPlugin)
        except Exception as exc:
            problems.append(f"cannot load commands from {source.describe()}: {exc!r}")
            continue
        for plugin in plugins:
            command = Command(plugin, source.distribution)
            if commands.setdefault(plugin.name, command) != command:
                problems.append(
                    f"command {plugin.name!r} from {source.distribution} is shadowed "
                    f"by {commands[plugin.name].distribution}"
                )
    return commands, problems


def _find_sources(environ: Mapping[str, str], name: str) -> list[Source]:
    if name in SERVER_COMMANDS:
        return [Source(name, SERVER_COMMANDS[name], CORE_DISTRIBUTION)]
    sources = installed_sources(environ, COMMANDS_GROUP)
    own = [source for source in sources if source.distribution == CORE_DISTRIBUTION]
    wanted = [source for source in own if source.name == name]
    return wanted or list(dict.fromkeys(own + sources))
