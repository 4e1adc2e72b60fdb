"""``revstore ctl revert``."""

from __future__ import annotations

from collections.abc import Sequence

import click

from revstore.cli import output
from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import unescape
from revstore_ctl.changes.plan import Plan, open_plan
from revstore_ctl.changes.planning import EndedLeases, State, plan_revert, select
from revstore_ctl.commands.history import explain_revisions
from revstore_ctl.commands.preview import (
    Request,
    name_skipped,
    preview_and_write,
    preview_options,
)
from revstore_ctl.commands.progress import show_progress
from revstore_ctl.commands.session import Session, command
from revstore_ctl.commands.values import count_keys
from revstore_ctl.queries.reading import current_revision


@command(None, "revert", unbounded=True)
@click.argument("prefixes", metavar="PREFIX...", nargs=-1, required=True, type=unescape)
@click.option(
    "--to-revision", type=click.IntRange(1), metavar="REV", help="The wanted revision."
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
    to_revision: int | None,
    exact: bool,
    leases: str,
    **choices: bool,
) -> int:
    """Recreate, change and delete the keys under PREFIX to match an earlier state.

    The changes are shown first, and become new revisions. A key that someone changes
    after the preview is not overwritten.
    """
    if to_revision is None:
        raise UsageError("choose the state with --to-revision")
    client, spans = session.client, [select(name, not exact) for name in prefixes]
    with open_plan(await current_revision(client, spans[0])) as plan:
        async with explain_revisions(session, prefixes[0]):
            with show_progress() as progress:
                wanted = State(client, to_revision)
                await plan_revert(
                    plan, client, spans, wanted, EndedLeases(leases), progress
                )
        _warn(plan)
        request = Request(prefixes, not exact, **choices)
        return await preview_and_write(session, plan, request)


def _warn(plan: Plan) -> None:
    if plan.skipped_count:
        output.warn(
            f"skipping {name_skipped(plan)} whose lease has ended; --leases=detach "
            "restores such keys, but they never expire"
        )
    if plan.detached_count:
        output.warn(
            f"{count_keys(plan.detached_count)} whose lease has ended will never expire"
        )
    if plan.counts["removed"] and not plan.final_count:
        output.warn("the wanted state has no such keys, so all of them are deleted")
