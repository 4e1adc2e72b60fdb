"""``revstore ctl du``."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from typing import Any

import click

from revstore.cli import output
from revstore.cli.output import bytes_fields
from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import absolute_path, escape, unescape
from revstore_commands.ctl.commands import Flags
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.session import (
    Session,
    escaper,
    execute,
    with_connection_options,
)
from revstore_commands.ctl.commands.stored import (
    STORED_OPTIONS,
    maybe_use_shared,
    take_member_flags,
    warn_if_bare,
)
from revstore_commands.ctl.commands.values import Int64Range, format_size
from revstore_commands.ctl.queries.usage import measure_usage
from revstore_commands.ctl.queries.usage_tree import Node, Shape, Usage

REWRITTEN_SHOWN_MAX = 5
_UNLIMITED_WIDTH = 100_000
_COMMON_SEPARATORS = b"/:.|_-"


@with_connection_options
@click.command(params=list(STORED_OPTIONS))
@click.argument("prefix", default="", type=unescape)
@click.option(
    "--depth",
    "-d",
    default=2,
    type=Int64Range(0),
    metavar="N",
    help="Levels (default: 2).",
)
@click.option(
    "--top",
    default=10,
    type=Int64Range(1),
    metavar="N",
    help="Entries per prefix (default: 10).",
)
@click.option(
    "--separator",
    default="/",
    type=unescape,
    metavar="TEXT",
    help="The end of a level (default: /).",
)
@click.option("--no-history", is_flag=True, help="Count only live keys; it is faster.")
@click.option(
    "--since",
    default=0,
    type=Int64Range(0),
    metavar="REV",
    help="Count only the versions replaced from this revision on.",
)
@click.make_pass_decorator(Flags, ensure=True)
def du(flags: Flags, /, prefix: bytes, stored: str | None, **options: Any) -> int:
    """Show the keys, live bytes and history bytes under PREFIX, largest first.

    Bytes are those of keys and values. History is the replaced and deleted versions,
    which a compaction frees. The most rewritten keys are listed below the tree.
    """
    shape = Shape(options["depth"], options["top"], options["separator"])
    member = take_member_flags(options, stored)
    history, since = not options["no_history"], options["since"]

    async def measure(session: Session) -> None:
        with show_progress() as progress:
            usage = await measure_usage(
                session.client,
                prefix,
                shape=shape,
                history=history,
                since=since,
                progress=progress,
            )
        _print(usage, flags)

    if stored is None or maybe_use_shared(flags, stored):
        return execute(measure, unbounded=True)
    if since or not history:
        raise UsageError("--since and --no-history work only with a server")
    _print(_measure_stored(stored, prefix, shape, member), flags)
    warn_if_bare(stored)
    return output.OK


def _measure_stored(
    name: str, prefix: bytes, shape: Shape, member: dict[str, Any]
) -> Usage:
    from revstore_commands.ctl.queries.stored_usage import measure_stored_usage

    path = absolute_path(name)
    with show_progress() as progress:
        return measure_stored_usage(
            path, prefix, shape=shape, flags=member, progress=progress
        )


def _print(usage: Usage, flags: Flags) -> None:
    if flags.output == "json":
        document = {
            "revision": usage.revision,
            "oldest_revision": usage.oldest_revision,
            "tree": _fields(usage.root),
            "most_rewritten": list(map(_fields, usage.most_rewritten)),
            "largest": list(map(_fields, usage.largest)),
            "notes": usage.notes,
        }
        output.result(True, document, ())
        return
    show = escaper(flags)
    name = show(usage.root.prefix) or "(all keys)"
    _print_table(
        "PREFIX", [(name, usage.root), *_branches(usage.root, "", show)], usage
    )
    if keys := usage.most_rewritten[:REWRITTEN_SHOWN_MAX]:
        click.echo()
        _print_table("MOST REWRITTEN KEYS", [(show(k.prefix), k) for k in keys], usage)
    compacted = f"; history starts at {usage.oldest_revision}"
    click.echo(f"\nrevision {usage.revision}{compacted * (usage.oldest_revision > 1)}")
    output.warn(*map(escape, usage.notes))
    if hint := _hint(usage.root):
        click.echo(f"hint: {hint}", err=True)


def _fields(node: Node) -> dict[str, Any]:
    fields: dict[str, Any] = {
        **bytes_fields("key" if node.is_key else "prefix", node.prefix),
        "keys": node.keys,
        "live_bytes": node.live_bytes,
        "history_bytes": node.history_bytes,
        "history_versions": node.history_versions,
    }
    if node.children:
        fields["children"] = list(map(_fields, node.children))
    if node.rest is not None:
        fields["rest"] = _fields(node.rest) | {"entries": node.rest.entries}
    return fields


def _branches(
    node: Node, indent: str, show: Callable[[bytes], str]
) -> Iterator[tuple[str, Node]]:
    """Yield a node's descendants, each with its indented name."""
    indent += "  "
    for child in node.children:
        yield indent + show(child.prefix), child
        yield from _branches(child, indent, show)
    if node.rest is not None:
        yield f"{indent}({node.rest.entries:,} more)", node.rest


def _print_table(title: str, rows: list[tuple[str, Node]], usage: Usage) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False)
    for heading in ("TOTAL", "SHARE", "KEYS", "LIVE", "HISTORY", "VERSIONS"):
        table.add_column(heading, justify="right", no_wrap=True)
    table.add_column(title, overflow="fold")
    for name, node in rows:
        is_mostly_history = node.history_bytes > node.live_bytes
        style = "bold yellow" if is_mostly_history else ""
        table.add_row(
            format_size(node.total_bytes),
            f"{node.total_bytes / max(usage.root.total_bytes, 1):.0%}",
            f"{node.keys:,}",
            format_size(node.live_bytes),
            Text(format_size(node.history_bytes), style),
            Text(f"{node.history_versions:,}", style),
            Text(name),
        )
    console = Console(width=None if sys.stdout.isatty() else _UNLIMITED_WIDTH)
    with console.capture() as capture:
        console.print(table)
    for line in capture.get().splitlines():
        click.echo(line.rstrip())


def _hint(root: Node) -> str:
    if not root.total_bytes and os.path.exists(name := escape(root.prefix)):
        return f"to read a backup or a data directory, use --file {name}"
    if root.rest is not None and all(child.is_key for child in root.children):
        names = [child.prefix[len(root.prefix) + 1 :] for child in root.children]
        for separator in _COMMON_SEPARATORS:
            if all(separator in name for name in names):
                return f"to group these keys, use --separator '{chr(separator)}'"
    return ""
