"""Shows a plan, asks, and writes it: what ``revert``, ``copy`` and ``move`` share."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import partial
from itertools import islice

import click

from revstore.cli import output
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.changes.plan import Plan
from revstore_commands.ctl.changes.planning import select
from revstore_commands.ctl.changes.receipts import Identity, Receipts
from revstore_commands.ctl.changes.writing import ConflictError, Writer
from revstore_commands.ctl.commands import Flags
from revstore_commands.ctl.commands.consent import ask_to_write
from revstore_commands.ctl.commands.diff_view import diff_lines, print_lines
from revstore_commands.ctl.commands.lost_leases import warn_of_permanent
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.session import CommandFunction, Session, escaper
from revstore_commands.ctl.commands.signals import cancel_on_sigterm
from revstore_commands.ctl.commands.undo_command import undo_caveats, undo_command
from revstore_commands.ctl.commands.value_view import reveal_option
from revstore_commands.ctl.commands.values import count_keys
from revstore_commands.ctl.objections import find_objections

CHANGES_SHOWN = 100
_VERBS = {"added": "create", "changed": "change", "removed": "delete"}


@dataclass
class Request:
    """A command's choices that are not part of its plan."""

    identity: Identity
    names: Sequence[bytes]
    """The keys or prefixes that the plan writes to."""
    is_prefix: bool
    dry_run: bool
    yes: bool
    keys_only: bool
    reveal: bool


def preview_options(function: CommandFunction) -> CommandFunction:
    """Add the options for the last four fields of ``Request``."""
    for names, text in (
        ("--keys-only", "List the keys without their changes."),
        ("--yes -y", "Do not ask before writing."),
        ("--dry-run", "Show every change and run the checks, but write nothing."),
    ):
        function = click.option(*names.split(), is_flag=True, help=text)(function)
    return reveal_option(function)


async def preview_and_write(session: Session, plan: Plan, request: Request) -> int:
    """Return the exit code. Raises: RevstoreError, and says what was written."""
    receipts = Receipts()
    spans = [select(name, request.is_prefix) for name in request.names]
    receipt = await receipts.open(session.client, request.identity, spans)
    writer = Writer(session.client, plan, receipt)
    undo = partial(
        undo_command, session.flags, receipt, request.names, request.is_prefix
    )
    is_resumed = bool(receipt.transactions)
    must_write = bool(plan.counts) and not request.dry_run
    if not session.as_json or (must_write and not request.yes):
        with redirect_stdout(sys.stderr if session.as_json else sys.stdout):
            _print_plan(session.flags, plan, request)
            if is_resumed:
                click.echo("this continues an unfinished run; one undo covers both")
    with cancel_on_sigterm():
        await _check(writer, plan)
        if must_write:
            if not request.yes:
                ask_to_write()
            if not writer.is_atomic:  # A kill would leave no chance to print it.
                receipt.start()
                click.echo(f"to undo it, whole or in part: {undo()}", err=True)
            await _write(writer, plan, undo)
        elif not request.dry_run:
            receipt.finish()
    if not request.dry_run:
        receipts.keep(receipt)
    if session.as_json:
        _print_document(plan, writer, request, undo())
    else:
        click.echo(_describe_writes(writer.written))
        if receipt.transactions:
            click.echo(f"to undo it: {undo()}")
    return output.OK


async def _check(writer: Writer, plan: Plan) -> None:
    """Have the server check the plan, and print the warnings that precede the question."""
    with show_progress() as progress:
        await writer.rehearse(progress)
        objections = await find_objections(plan.writes(), progress)
    output.warn(*objections)
    warn_of_permanent(plan.permanent_count)
    if plan.counts and not writer.is_atomic:
        output.warn(
            "this is too large for one transaction: other clients will see it half "
            "done, and if it stops, running it again completes it"
        )


def _describe_writes(written: Counter[str]) -> str:
    total, removed = written.total(), written["removed"]
    if not total:
        return "nothing was written"
    if removed == total:
        return f"deleted {count_keys(total)}"
    if removed:
        return f"wrote {count_keys(total - removed)}, and deleted {removed:,}"
    return f"wrote {count_keys(total)}"


def _print_plan(flags: Flags, plan: Plan, request: Request) -> None:
    shown = None if request.dry_run else CHANGES_SHOWN
    for change in islice(plan.changes(), shown):
        click.secho(f"{_VERBS[change.kind]} {escaper(flags)(change.key)}", bold=True)
        if not request.keys_only:
            print_lines(diff_lines(change.key, change.old, change.new, request.reveal))
    if shown and (rest := plan.counts.total() - shown) > 0:
        click.echo(f"... and {rest:,} more; --dry-run shows all")
    click.echo(f"as of revision {plan.revision}: {_summary(plan)}")


def _summary(plan: Plan) -> str:
    return ", ".join(
        f"{plan.counts[kind]:,} to {verb}" for kind, verb in _VERBS.items()
    )


async def _write(writer: Writer, plan: Plan, undo: Callable[[], str]) -> None:
    try:
        with show_progress() as progress:
            await writer.write(progress)
    except BaseException as error:
        outcome = "nothing was written"
        if writer.written_count or writer.is_uncertain:
            verb = "deleted" if set(plan.counts) == {"removed"} else "wrote"
            outcome = (
                f"{verb} {writer.written_count:,} of {count_keys(plan.counts.total())}"
                f"{', and possibly one more transaction' * writer.is_uncertain}"
            )
        if writer.receipt.transactions:
            click.echo(f"to undo it: {undo()}", err=True)
        advice = f"{outcome}; run the command again to see and write what remains"
        if isinstance(error, ConflictError):
            raise ConflictError(f"conflict: {error}; {advice}") from error
        output.warn(advice)
        raise
    finally:
        output.warn(*undo_caveats(writer.receipt))


def _print_document(plan: Plan, writer: Writer, request: Request, undo: str) -> None:
    """Print one JSON object, whose list of changes is not kept in memory."""
    document = {
        "preview_revision": plan.revision,
        "revision": writer.revision,
        **{kind: plan.counts[kind] for kind in _VERBS},
        "skipped": plan.skipped_count + plan.later_count,
        "written": writer.written_count,
        "one_transaction": writer.is_atomic,
        "dry_run": request.dry_run,
        "undo": undo if writer.receipt.transactions else None,
    }
    click.echo(
        json.dumps(document, indent=2).removesuffix("\n}") + ',\n  "changes": [',
        nl=False,
    )
    shown = None if request.dry_run else CHANGES_SHOWN
    for number, change in enumerate(islice(plan.changes(), shown)):
        fields = {"change": change.kind, **output.bytes_fields("key", change.key)}
        click.echo(f"{',' * bool(number)}\n    {json.dumps(fields)}", nl=False)
    click.echo("\n  ]\n}")


def name_keys(count: int, first: Sequence[bytes]) -> str:
    """Return a number of keys, and the first of them."""
    names = [f"'{escape(key)}'" for key in first]
    more = ["..."] * (count > len(names))
    return f"{count_keys(count)} ({', '.join(names + more)})"
