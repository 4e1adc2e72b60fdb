"""``revstore ctl revert``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from revstore.cli import output
from revstore.cli.files import restore_flags
from revstore.client import AsyncClient, connect
from revstore.client.raw import ALL
from revstore.errors import ConfigError, UsageError
from revstore.interfaces.plugin_tools import split_url, unescape
from revstore_commands.ctl.changes.plan import Plan, open_plan
from revstore_commands.ctl.changes.planning import (
    EndedLeases,
    State,
    plan_revert,
    select,
)
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.changes.receipts import Receipts
from revstore_commands.ctl.changes.undoing import Undone, plan_undo
from revstore_commands.ctl.commands.history import explain_revisions
from revstore_commands.ctl.commands.preview import (
    Request,
    name_keys,
    preview_and_write,
    preview_options,
)
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.commands.signals import cancel_on_sigterm, interruptible
from revstore_commands.ctl.commands.stored import (
    MEMBER_OPTIONS,
    open_copy,
    take_member_flags,
)
from revstore_commands.ctl.commands.values import Int64Range, count_keys
from revstore_commands.ctl.queries.reading import current_revision, intersect

COPY_TIMEOUT_S = 120.0


@command(None, "revert", unbounded=True)
@click.argument("prefixes", metavar="PREFIX...", nargs=-1, required=True, type=unescape)
@click.option(
    "--from",
    "source",
    metavar="PATH|URL",
    help="Take the state from a backup, a stopped member's directory or an archive.",
)
@click.option(
    "--to-revision", type=Int64Range(1), metavar="REV", help="The wanted revision."
)
@click.option(
    "--until",
    type=Int64Range(1),
    metavar="REV",
    help="Take back only the changes up to this revision, and keep later ones.",
)
@click.option(
    "--receipt",
    "receipt_path",
    metavar="FILE",
    help="Take back only the transactions in this receipt of a revert, copy or move.",
)
@click.option("--exact", is_flag=True, help="Each PREFIX is one key.")
@click.option(
    "--leases",
    type=click.Choice([choice.value for choice in EndedLeases]),
    default="skip",
    help="For a version whose lease has ended: leave the key as it is, or write it "
    "without a lease (default: skip).",
)
@preview_options
async def revert(
    session: Session,
    prefixes: Sequence[bytes],
    source: str | None,
    to_revision: int | None,
    until: int | None,
    receipt_path: str | None,
    exact: bool,
    leases: str,
    **options: Any,
) -> int:
    """Recreate, change and delete the keys under PREFIX to match an earlier state.

    The changes are shown first, and become new revisions. A key that someone changes
    after the preview is not overwritten.
    """
    flags = _take_source_flags(options, source, to_revision)
    if until and (source is not None or until < (to_revision or 0)):
        raise UsageError("--until needs an earlier --to-revision, and no --from")
    if receipt_path and source is not None:
        raise UsageError("--receipt needs the store's own history, and no --from")
    receipt = _read_receipt(receipt_path) if receipt_path else None
    client, spans = session.client, [select(name, not exact) for name in prefixes]
    with cancel_on_sigterm(), ExitStack() as keeping_plan:
        async with _open_state(client, source, flags, to_revision) as wanted:
            revision = await current_revision(client, spans[0])
            plan = keeping_plan.enter_context(open_plan(revision))
            readable = replace(session, client=wanted.client)
            async with explain_revisions(readable, prefixes[0]):
                with show_progress() as progress:
                    ended = EndedLeases(leases)
                    if until or receipt:
                        undone = Undone(
                            wanted.revision, Receipts(), until or 0, receipt
                        )
                        await plan_undo(plan, client, spans, undone, ended, progress)
                    else:
                        await plan_revert(plan, client, spans, wanted, ended, progress)
        _warn(plan)
        identity = (
            ("undo", receipt.path.name)
            if receipt
            else ("revert", wanted.revision, until or 0)
        )
        request = Request(identity, prefixes, not exact, **options)
        code = await preview_and_write(session, plan, request)
    if receipt and not request.dry_run and receipt.spans == intersect(spans, ALL):
        receipt.finish()
    return code


_URL_FLAGS = {
    name: flag for name, flag in restore_flags().items() if name != "to-revision"
}
revert.params[4:4] = [
    click.Option(
        [f"--{name}"],
        metavar=flag.metavar,
        is_flag=not flag.metavar,
        help=flag.description,
    )
    for name, flag in _URL_FLAGS.items()
]
revert.params += MEMBER_OPTIONS


def _take_source_flags(
    options: dict[str, Any], source: str | None, to_revision: int | None
) -> dict[str, Any]:
    """Remove the options that select the state; return those for ``open_copy``."""
    is_url = source is not None and split_url(source) is not None
    member = take_member_flags(options, None if is_url else source, "--from DIRECTORY")
    values = {name: options.pop(name.replace("-", "_")) for name in _URL_FLAGS}
    given = {
        name: value for name, value in values.items() if value not in (None, False)
    }
    if is_url:
        return given | ({"to-revision": str(to_revision)} if to_revision else {})
    if given:
        raise UsageError(
            f"--{min(given)} needs --from with an archive's URL; a store's history and "
            "a backup have only revisions, so use --to-revision"
        )
    if source is None and to_revision is None:
        raise UsageError("choose the state with --to-revision, --from or both")
    return member


def _read_receipt(path: str) -> ActionReceipt:
    try:
        return ActionReceipt.read(Path(path))
    except ConfigError as error:
        raise ConfigError(
            f"{error}; copy it from where the command ran, or omit --receipt to take "
            "back also what others wrote to these keys meanwhile"
        ) from error


@asynccontextmanager
async def _open_state(
    client: AsyncClient, source: str | None, flags: dict[str, Any], revision: int | None
) -> AsyncIterator[State]:
    if source is None:
        yield State(client, revision or 0)
        return
    async with AsyncExitStack() as stack:
        with interruptible():
            url = stack.enter_context(open_copy(source, flags))
        copy = await stack.enter_async_context(connect(url, timeout_s=COPY_TIMEOUT_S))
        yield State(copy, revision or await current_revision(copy, ALL))


def _warn(plan: Plan) -> None:
    if plan.skipped_count:
        skipped = name_keys(plan.skipped_count, plan.skipped_keys)
        output.warn(
            f"skipping {skipped} whose lease has ended; --leases=detach restores such "
            "keys, but they never expire"
        )
    if plan.detached_count:
        output.warn(
            f"{count_keys(plan.detached_count)} whose lease has ended will never expire"
        )
    if plan.later_count:
        later = name_keys(plan.later_count, plan.later_keys)
        output.warn(f"skipping {later} that changed again afterwards")
    if plan.spans and plan.counts["removed"] and not plan.final_count:
        output.warn("the wanted state has no such keys, so all of them are deleted")
