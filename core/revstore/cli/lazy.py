"""Command groups that import each command only when it runs, to keep --help fast."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

import click

from revstore.common.suggest import did_you_mean

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from revstore.plugin.commands import Command


class LazyGroup(click.Group):
    """A group defined by a table of its commands.

    ``table`` maps each name to the command's location ("module:function", in
    ``package``) and its summary. ``plugins`` returns the plugin commands, given the
    wanted name or "" for all; it is called only to print help and for names that are
    not in the table.
    """

    def __init__(
        self,
        *,
        package: str,
        table: Mapping[str, tuple[str, str]],
        plugins: Callable[[str], Mapping[str, Command]] = lambda name: {},
        **settings: Any,
    ) -> None:
        super().__init__(**settings)
        self._package = package
        self._table = table
        self._plugins = cache(plugins)

    def _summaries(self) -> dict[str, str]:
        summaries = {name: summary for name, (_, summary) in self._table.items()}
        for name, command in sorted(self._plugins("").items()):
            summaries.setdefault(name, command.summary)
        return summaries

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._summaries())

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command; None if the name is unknown."""
        entry = self._table.get(cmd_name)
        if entry is None:
            plugin = self._plugins(cmd_name).get(cmd_name)
            if plugin is None:
                return None
            from revstore.cli.tools import CliTools
            from revstore.interfaces.command import TOOLS_KEY

            ctx.meta[TOOLS_KEY] = CliTools()
            return plugin.load()
        command: click.Command = resolve_name(f"{self._package}.{entry[0]}")
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command as click does, but suggest a similar name if unknown."""
        name = args[0] if args else "-"
        if not (name[:1] == "-" or name in self._table or name in self._plugins(name)):
            known = self._summaries()
            hint = f"{did_you_mean(name, known)} (available: {', '.join(known)})"
            raise click.UsageError(f"unknown command {name!r}{hint}", ctx)
        return super().resolve_command(ctx, args)

    def shell_complete(
        self, ctx: click.Context, incomplete: str
    ) -> list[CompletionItem]:
        """Complete the names of commands without importing them."""
        from click.shell_completion import CompletionItem

        commands = [
            CompletionItem(name, help=summary)
            for name, summary in self._summaries().items()
            if name.startswith(incomplete)
        ]
        return commands + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(
        self, ctx: click.Context, formatter: click.HelpFormatter
    ) -> None:
        """Write the list of commands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl(list(self._summaries().items()))
