"""Shows a plan, asks, and writes it: what ``revert``, ``copy`` and ``move`` share."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import partial
from itertools import islice

import click

from revstore.cli import output
from revstore.errors import RevstoreError
from revstore.interfaces.plugin_tools import escape
from revstore_ctl.changes.plan import Plan
from revstore_ctl.changes.writing import ConflictError, Writer
from revstore_ctl.commands import Flags
from revstore_ctl.commands.diff_view import diff_lines, print_lines
from revstore_ctl.commands.progress import show_progress
from revstore_ctl.commands.session import CommandFunction, Session, escaper
from revstore_ctl.commands.signals import cancel_on_sigterm, interruptible
from revstore_ctl.commands.value_view import reveal_option
from revstore_ctl.commands.values import count_keys
from revstore_ctl.objections import find_objections

CHANGES_SHOWN = 100
_VERBS = {"added": "create", "changed": "change", "removed": "delete"}


@dataclass
class Request:
    """A command's choices that are not part of its plan."""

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
    writer = Writer(session.client, plan)
    undo = partial(_undo_command, session.flags, writer, request)
    must_write = bool(plan.counts) and not request.dry_run
    if not session.as_json or (must_write and not request.yes):
        with redirect_stdout(sys.stderr if session.as_json else sys.stdout):
            _print_plan(session.flags, plan, request)
    with cancel_on_sigterm():
        with show_progress() as progress:
            await writer.rehearse(progress)
            objections = await find_objections(plan.writes(), progress)
        output.warn(*objections)
        if plan.counts and not writer.is_atomic:
            output.warn(
                "this is too large for one transaction: other clients will see it half "
                "done, and if it stops, running it again completes it"
            )
        if must_write:
            if not (request.yes or _confirm()):
                raise RevstoreError("nothing was written; answer y, or add --yes")
            if not writer.is_atomic:  # A kill would leave no chance to print it.
                click.echo(f"to undo it, whole or in part: {undo()}", err=True)
            await _write(writer, plan, undo)
    if session.as_json:
        _print_document(plan, writer, request, undo())
    elif writer.written_count:
        click.echo(f"wrote {count_keys(writer.written_count)}\nto undo it: {undo()}")
    else:
        click.echo("nothing was written")
    return output.OK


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


def _confirm() -> bool:
    try:
        with interruptible():
            return click.confirm("Write this?", err=True)
    except click.Abort:  # Ctrl-C, or the end of the input.
        click.echo(err=True)
        return False


async def _write(writer: Writer, plan: Plan, undo: Callable[[], str]) -> None:
    try:
        with show_progress() as progress:
            await writer.write(progress)
    except BaseException as error:
        outcome = "nothing was written"
        if writer.written_count or writer.is_uncertain:
            outcome = (
                f"wrote {writer.written_count:,} of {count_keys(plan.counts.total())}"
                f"{', and possibly one more transaction' * writer.is_uncertain}"
            )
            click.echo(f"to undo it: {undo()}", err=True)
        advice = f"{outcome}; run the command again to see and write what remains"
        if isinstance(error, ConflictError):
            raise ConflictError(f"conflict: {error}; {advice}") from error
        output.warn(advice)
        raise
    finally:
        if writer.is_interleaved:
            output.warn(
                "other clients wrote between these transactions; the undo also takes "
                "back what they changed in the same keys or prefixes, so read its preview"
            )


def _undo_command(flags: Flags, writer: Writer, request: Request) -> str:
    """Return a shell command for the same cluster and user, without the password."""
    revision, until = writer.undo_revisions()
    words = ["revstore", "ctl", "revert", f"--to-revision={revision}"]
    words += [f"--until={until}"] * bool(until)
    words += ["--exact"] * (not request.is_prefix)
    for name in ("endpoints", "user", "cacert", "cert", "key", "server_name"):
        value = getattr(flags, name)
        if value := value.partition(":")[0] if name == "user" else value:
            words.append(f"--{name.replace('_', '-')}={value}")
    words += ["--insecure-skip-tls-verify"] * flags.insecure_skip_tls_verify
    names = [escape(name) for name in request.names]
    words += ["--"] * any(name.startswith("-") for name in names)
    return shlex.join([*words, *names])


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
        "undo": undo if writer.written_count else None,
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


def name_skipped(plan: Plan) -> str:
    """Return the number of keys that a plan leaves as they are, and the first ones."""
    names = [f"'{escape(key)}'" for key in plan.skipped_keys]
    more = ["..."] * (plan.skipped_count > len(names))
    return f"{count_keys(plan.skipped_count)} ({', '.join(names + more)})"
