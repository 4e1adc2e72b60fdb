"""Generates the sections of ``docs/reference/commands.md``, with each option once.

The first command that has an option describes it, and later ones link to that command.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from contextlib import redirect_stdout, suppress
from typing import NamedTuple

import click

from revstore.cli.main import cli

WIDTH = 88
SERVER = "revstore serve"
_SERVER_NOTE = "[Server settings](settings.md) lists the flags.\n"
_FIRST_HEADING = re.compile(r"^\S.*:\n", re.MULTILINE)
_LONG_NAME = re.compile(r"--[\w-]+")
_OPTION = re.compile(r"^  (-\S+(?: \S+)*)\s+(.*(?:\n {3,}.*)*)", re.MULTILINE)
"""An option in a handwritten help text: its names, and the lines that describe it."""


class Option(NamedTuple):
    """An option as the help shows it. Commands share it if both fields are equal."""

    names: str
    help: str


def command_sections() -> Iterator[str]:
    """Yield a section for each command, in the order of the help."""
    root = click.Context(cli, info_name="revstore", **cli.context_settings)
    root.terminal_width = root.max_content_width = WIDTH
    described_by: dict[Option, str] = {}
    for context in _with_subcommands(root):
        path = context.command_path
        own: list[Option] = []
        shared: dict[str, list[Option]] = {}
        for option in _options(context):
            first = described_by.setdefault(option, path)
            if first == path:
                own.append(option)
            elif not path.startswith(f"{first} "):  # A group's options are implied.
                shared.setdefault(first, []).append(option)
        yield _section(context, own, shared)


def _with_subcommands(context: click.Context) -> Iterator[click.Context]:
    yield context
    if not isinstance(group := context.command, click.Group):
        return
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is not None and not command.hidden:
            child = click.Context(command, context, name, **command.context_settings)
            yield from _with_subcommands(child)


def _options(context: click.Context) -> list[Option]:
    if context.command_path == SERVER:
        return []
    if _parses_its_arguments(context):
        found = _OPTION.findall(_help(context).partition("\nOptions:\n")[2])
        return [Option(names, " ".join(text.split())) for names, text in found]
    command = context.command
    # Every command has --help, so only the topmost one lists it.
    parameters = command.params if context.parent else command.get_params(context)
    options = (each for each in parameters if isinstance(each, click.Option))
    records = (option.get_help_record(context) for option in options)
    return [Option(*record) for record in records if record is not None]


def _section(
    context: click.Context, own: list[Option], shared: dict[str, list[Option]]
) -> str:
    path = context.command_path
    level = "#" * max(len(path.split()), 2)
    parts = [f"{level} {path}\n", f"```text\n{_help_with(context, own)}\n```\n"]
    if path == SERVER:
        parts.append(_SERVER_NOTE)
    if shared:
        parts.append("Shared options:\n")
        parts.append("".join(_link(*item) for item in shared.items()))
    return "\n".join(parts)


def _help_with(context: click.Context, options: list[Option]) -> str:
    """Return a command's help, with only these options."""
    formatter = context.make_formatter()
    description = _FIRST_HEADING.split(_help(context))[0]
    formatter.write(description.rstrip() + "\n")
    if options:
        with formatter.section("Options"):
            formatter.write_dl(options)
    if isinstance(context.command, click.Group):
        context.command.format_commands(context, formatter)
    return formatter.getvalue().rstrip()


def _link(path: str, options: list[Option]) -> str:
    names = " ".join(option.names for option in options)
    flags = ", ".join(f"`{flag}`" for flag in _LONG_NAME.findall(names))
    return f"- {flags}: see [{path}](#{path.replace(' ', '-')})\n"


def _parses_its_arguments(context: click.Context) -> bool:
    """Return whether the command reads Go's flag syntax, and prints its own help."""
    return not context.help_option_names


def _help(context: click.Context) -> str:
    if not _parses_its_arguments(context):
        return context.get_help()
    with redirect_stdout(io.StringIO()) as text, suppress(click.exceptions.Exit):
        context.command.parse_args(context, ["--help"])
        context.command.invoke(context)
    return text.getvalue()
