"""The options with which a command reads files instead of a server."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from revstore.cli import output
from revstore.client.raw import shared_endpoint
from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import escape, split_url
from revstore_commands.ctl.commands import Flags
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.signals import cancel_on_sigterm

MEMBER_OPTIONS = (
    click.Option(
        ["--wal-dir"], metavar="PATH", help="The stopped member's log, if it moved."
    ),
    click.Option(
        ["--config"], metavar="FILE", help="The stopped member's configuration."
    ),
    click.Option(
        ["--set"], multiple=True, metavar="PLUGIN.OPTION=VALUE", help="As for serve."
    ),
)
STORED_OPTIONS = (
    click.Option(
        ["--file", "--data-dir", "stored"],
        metavar="PATH",
        help="Read a backup, a stopped member or a shared store instead of a server.",
    ),
    *MEMBER_OPTIONS,
)


def maybe_use_shared(flags: Flags, source: str | None) -> bool:
    """If the source is a shared store that is open, point the flags at it."""
    endpoint = shared_endpoint(source) if source else None
    if endpoint is not None:
        flags.endpoints = endpoint
        flags.user = ""  # A user from the environment is meant for some server.
        flags.password = None
    return endpoint is not None


def _require_shared(ctx: click.Context, _: click.Parameter, path: str | None) -> None:
    if path is not None and not maybe_use_shared(ctx.ensure_object(Flags), path):
        raise UsageError(
            f"no program has {escape(path)} open with shared=True; start one, or run "
            "'revstore serve' on the directory and omit --data-dir"
        )


SHARED_OPTION = click.Option(
    ["--data-dir"],
    metavar="PATH",
    help="Use the shared store that programs have open in this directory.",
    callback=_require_shared,
    expose_value=False,
)
"""For the commands that cannot work on files."""


def take_member_flags(
    arguments: dict[str, Any], source: str | None, needed: str = "--data-dir"
) -> dict[str, Any]:
    """Remove the values of ``MEMBER_OPTIONS``; return the given ones by flag name."""
    values = {
        each.opts[0][2:]: arguments.pop(str(each.name)) for each in MEMBER_OPTIONS
    }
    given = {name: value for name, value in values.items() if value}
    if given and source is None:
        raise UsageError(f"--{min(given)} needs {needed}")
    return given


def warn_if_bare(source: str) -> None:
    """Warn if the source is a database file rather than a backup."""
    from revstore.cli.files import is_bare

    if is_bare(Path(source)):
        output.warn(
            f"{escape(source)} has no checksum, so it cannot be verified; if it is from "
            "etcd's data directory, name that, because the newest writes may be only in "
            "its log"
        )


@contextmanager
def open_copy(source: str, member: Mapping[str, Any]) -> Iterator[str]:
    """Yield the endpoint of a copy, with a progress line while it is made."""
    from revstore_commands.ctl.copies import serve_copy

    with ExitStack() as stack:
        with show_progress() as progress:
            url = stack.enter_context(serve_copy(source, member, progress))
        warn_if_bare(source)
        yield url


@contextmanager
def flags_for_stored(arguments: dict[str, Any], flags: Flags) -> Iterator[Flags]:
    """Remove the values of ``STORED_OPTIONS``; yield the flags that reach the data."""
    source = arguments.pop("stored")
    member = take_member_flags(arguments, source)
    if source is None or maybe_use_shared(flags, source):
        yield flags
        return
    if split_url(source) is not None:
        raise UsageError("--file takes a path; 'revstore restore' reads an archive")
    with cancel_on_sigterm(), open_copy(source, member) as url:
        plain = Flags(endpoints=url, output=flags.output, hex=flags.hex, source=source)
        yield replace(plain, command_timeout=flags.command_timeout)
