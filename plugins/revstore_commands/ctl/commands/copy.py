"""``revstore ctl copy`` and ``move``."""

from __future__ import annotations

from typing import Any

import click

from revstore.cli import output
from revstore.errors import CompactedError, RevstoreError
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.ctl.changes.plan import open_plan
from revstore_commands.ctl.changes.planning import ExistsError, plan_copy, select
from revstore_commands.ctl.commands.preview import (
    Request,
    name_keys,
    preview_and_write,
    preview_options,
)
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.session import CommandFunction, Session, command
from revstore_commands.ctl.queries.reading import current_revision
from revstore_commands.ctl.transfer.importer import Existing


def _arguments(function: CommandFunction) -> CommandFunction:
    function = click.option(
        "--existing",
        type=click.Choice([choice.value for choice in Existing]),
        default="fail",
        help="For a destination key with another value (default: fail).",
    )(preview_options(function))
    function = click.option(
        "--prefix", is_flag=True, help="Replace the prefix SOURCE with DESTINATION."
    )(function)
    function = click.argument("destination", type=unescape)(function)
    return click.argument("source", type=unescape)(function)


@command(None, "copy", unbounded=True)
@_arguments
async def copy(session: Session, /, **arguments: Any) -> int:
    """Copy the key SOURCE to DESTINATION, or with --prefix all keys under it.

    The changes are shown first. A copy has the same lease as its original.
    """
    return await _copy(session, move=False, **arguments)


@command(None, "move", unbounded=True)
@_arguments
async def move(session: Session, /, **arguments: Any) -> int:
    """Rename the key SOURCE to DESTINATION, or with --prefix all keys under it.

    The changes are shown first. Each key is deleted by the transaction that writes it
    under its new name, and keeps its lease.
    """
    return await _copy(session, move=True, **arguments)


async def _copy(
    session: Session,
    source: bytes,
    destination: bytes,
    prefix: bool,
    existing: str,
    move: bool,
    **choices: bool,
) -> int:
    client = session.client
    with open_plan(await current_revision(client, select(source, prefix))) as plan:
        try:
            with show_progress() as progress:
                found = await plan_copy(
                    plan,
                    client,
                    source,
                    destination,
                    is_prefix=prefix,
                    move=move,
                    existing=Existing(existing),
                    progress=progress,
                )
        except CompactedError as error:
            text = "the store was compacted while it was read; run the command again"
            raise RevstoreError(text) from error
        except ExistsError as error:
            advice = "use --existing=overwrite or --existing=skip"
            raise ExistsError(f"{error}; {advice} (nothing was written)") from error
        if not found and prefix:  # As after a move whose last answer was lost.
            output.warn(f"no key starts with '{escape(source)}'")
        elif not found:
            raise RevstoreError(
                f"the key '{escape(source)}' does not exist; for the keys under a "
                "prefix, add --prefix"
            )
        if plan.skipped_count:
            skipped = name_keys(plan.skipped_count, plan.skipped_keys)
            output.warn(f"skipping {skipped} with another value or lease")
        names = [source, destination] if move else [destination]
        identity = "move" if move else "copy", source, destination
        request = Request(identity, names, prefix, **choices)
        return await preview_and_write(session, plan, request)
