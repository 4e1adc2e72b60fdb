"""Handlers that restore, copy, rename and delete many keys, with a preview.

No plan is kept between the two requests. ``apply`` makes it again at the preview's
revision, so the writer's guards compare each key with what the preview showed.
The runs of one action share a receipt, as those of ``ctl`` do, and its undo names that.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import islice
from typing import Annotated

import msgspec

from revstore.client.raw import INT64_MAX, Span
from revstore.errors import CompactedError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.console import values
from revstore_commands.console.context import Context
from revstore_commands.console.runs import Run
from revstore_commands.console.tracking import Tracker
from revstore_commands.console.wire import (
    Json,
    Query,
    RejectedError,
    describe_error,
    format_id,
)
from revstore_commands.ctl.changes.plan import Plan, open_plan
from revstore_commands.ctl.changes.planning import (
    EndedLeases,
    State,
    plan_copy,
    plan_delete,
    plan_revert,
    select,
)
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.changes.receipts import NAME_PATTERN, Identity
from revstore_commands.ctl.changes.undoing import Undone, plan_undo
from revstore_commands.ctl.changes.writing import Writer
from revstore_commands.ctl.commands.undo_command import undo_caveats
from revstore_commands.ctl.objections import find_objections
from revstore_commands.ctl.progress import Progress
from revstore_commands.ctl.queries.diff import Difference
from revstore_commands.ctl.queries.reading import current_revision
from revstore_commands.ctl.transfer.importer import Existing

CHANGES_SHOWN = 20
DIFF_LINES_MAX = 100
DIGEST_BATCH_STEPS = 1000

PastRevision = Annotated[int, msgspec.Meta(ge=1, le=INT64_MAX)]
"""Not 0, which would mean the present."""
Names = Annotated[list[str], msgspec.Meta(min_length=1, max_length=2)]
"""Undoing a move takes two."""
ReceiptName = Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]


class Revert(Query, frozen=True, tag_field="kind", tag="revert"):
    names: Names
    is_prefix: bool
    to_revision: PastRevision
    leases: EndedLeases = EndedLeases.SKIP


class Undo(Query, frozen=True, tag_field="kind", tag="undo"):
    names: Names
    is_prefix: bool
    receipt: ReceiptName
    leases: EndedLeases = EndedLeases.SKIP


class Copy(Query, frozen=True, tag_field="kind", tag="copy"):
    source: str
    destination: str
    is_prefix: bool
    move: bool = False
    existing: Existing = Existing.FAIL


class DeleteFolder(Query, frozen=True, tag_field="kind", tag="delete"):
    prefix: Annotated[str, msgspec.Meta(min_length=1)]


Action = Revert | Undo | Copy | DeleteFolder


class PreviewQuery(Query, frozen=True):
    action: Action
    reveal: bool = False


class RunQuery(Query, frozen=True):
    digest: str
    """The preview's ``digest``."""


class OutcomeQuery(Query, frozen=True):
    id: ReceiptName


class ApplyQuery(RunQuery, frozen=True):
    action: Action
    revision: PastRevision
    """The preview's ``revision``."""


async def preview(context: Context, query: PreviewQuery) -> AsyncGenerator[Json]:
    """Yield progress, and then what the action would change. Nothing is written."""
    tracker = Tracker()
    work = _preview(context, query, tracker)
    async with aclosing(tracker.follow(work)) as reports:
        async for report in reports:
            yield report


async def apply(context: Context, query: ApplyQuery) -> AsyncGenerator[Json]:
    """Yield progress, and then the outcome, whose ``failure`` is None on success."""
    receipt = await _open_receipt(context, query.action)
    action = msgspec.to_builtins(query.action)
    if isinstance(query.action, Revert):
        action["to_revision"] = str(query.action.to_revision)
    undo = msgspec.to_builtins(Undo(*_targets(query.action), receipt.path.name))
    run = Run(action, undo, receipt, context.runs.flags)
    with context.runs.start(query.digest, run):
        work = _apply(context, query, run)
        async with aclosing(run.tracker.follow(work)) as reports:
            async for report in reports:
                if "progress" in report:
                    yield report | run.describe()
    # The page asks for the lists of actions as soon as it has the outcome.
    yield report | run.describe()


async def stop(context: Context, query: RunQuery) -> Json:
    """End an ``apply`` after its current transaction."""
    context.runs.stop(query.digest)
    return {}


async def interrupted(context: Context, _: Query) -> Json:
    """Return the outcomes of the actions that stopped before their end."""
    return {"outcomes": context.runs.outcomes(is_finished=False)}


async def finished(context: Context, _: Query) -> Json:
    """Return the outcomes of the other recent actions, oldest first."""
    return {"outcomes": context.runs.outcomes(is_finished=True)}


async def dismiss(context: Context, query: OutcomeQuery) -> Json:
    context.runs.finish(query.id)
    return {}


def describe_need(action: Action) -> str:
    """Name the permissions that an action needs; see ``permissions``."""
    names, is_prefix = _targets(action)

    def describe(name: str) -> str:
        if not is_prefix:
            return f"'{name}'"
        return f"all keys that start with '{name}'" if name else "all keys"

    need = f"permission to read and write {' and '.join(map(describe, names))}"
    if isinstance(action, Copy) and not action.move:
        return f"{need}, and to read {describe(action.source)}"
    return need


async def _preview(context: Context, query: PreviewQuery, progress: Progress) -> Json:
    client, (names, is_prefix) = context.client, _targets(query.action)
    span = select(unescape(names[0]), is_prefix)
    with open_plan(await current_revision(client, span)) as plan:
        await _fill(plan, context, query.action, progress)
        receipt = await _open_receipt(context, query.action)
        writer = Writer(client, plan, receipt)
        await writer.rehearse(progress)
        return {
            "revision": str(plan.revision),
            "digest": await _digest(plan),
            "counts": dict(plan.counts),
            "changes": [
                await _describe_change(change, query)
                for change in islice(plan.changes(), CHANGES_SHOWN)
            ],
            "objections": await find_objections(plan.writes(), progress),
            "skipped": plan.skipped_count,
            "skipped_keys": list(map(escape, plan.skipped_keys)),
            "later": plan.later_count,
            "later_keys": list(map(escape, plan.later_keys)),
            "detached": plan.detached_count,
            "permanent": plan.permanent_count,
            "is_atomic": writer.is_atomic,
            "is_resumed": bool(receipt.transactions),
            "caveats": undo_caveats(receipt),
        }


async def _apply(context: Context, query: ApplyQuery, run: Run) -> Json:
    try:
        with open_plan(query.revision) as plan:
            try:
                await _fill(plan, context, query.action, run.tracker)
            except CompactedError as error:
                message = "the store was compacted after the preview"
                raise RejectedError(409, "conflict", message) from error
            # Leases have no revisions, so only they can make the two plans differ.
            if await _digest(plan) != query.digest:
                message = (
                    "a lease has ended or the action has changed since the preview"
                )
                raise RejectedError(409, "conflict", message)
            run.writer = Writer(context.client, plan, run.receipt)
            run.planned = plan.counts
            await run.writer.rehearse(run.tracker)
            await run.writer.write(run.tracker)
        if isinstance(query.action, Undo):
            context.runs.forget(context.runs.receipts.read(query.action.receipt))
    except RevstoreError as error:
        needs = describe_need(query.action)
        return {"failure": describe_error(error, needs)[1]}
    return {"failure": None}


async def _fill(
    plan: Plan, context: Context, action: Action, progress: Progress
) -> None:
    client, spans = context.client, _spans(action)
    if isinstance(action, Revert):
        wanted = State(client, action.to_revision)
        await plan_revert(plan, client, spans, wanted, action.leases, progress)
    elif isinstance(action, Undo):
        receipts = context.runs.receipts
        receipt = receipts.read(action.receipt)
        undone = Undone(receipt.before, receipts, receipt=receipt)
        await plan_undo(plan, client, spans, undone, action.leases, progress)
    elif isinstance(action, DeleteFolder):
        await plan_delete(plan, client, spans[0], progress)
    elif not await plan_copy(
        plan,
        client,
        unescape(action.source),
        unescape(action.destination),
        is_prefix=action.is_prefix,
        move=action.move,
        existing=action.existing,
        progress=progress,
    ):
        problem = "has no keys" if action.is_prefix else "does not exist"
        raise UsageError(f"'{action.source}' {problem}")


def _targets(action: Action) -> tuple[list[str], bool]:
    """Return the names that an action writes to, and True if they are prefixes."""
    if isinstance(action, Revert | Undo):
        return action.names, action.is_prefix
    if isinstance(action, DeleteFolder):
        return [action.prefix], True
    return [action.source] * action.move + [action.destination], action.is_prefix


def _spans(action: Action) -> list[Span]:
    names, is_prefix = _targets(action)
    return [select(unescape(name), is_prefix) for name in names]


async def _open_receipt(context: Context, action: Action) -> ActionReceipt:
    receipts = context.runs.receipts
    return await receipts.open(context.client, _identify(action), _spans(action))


def _identify(action: Action) -> Identity:
    """Identify an action as ``ctl`` does, so that either can finish the other's."""
    if isinstance(action, Revert):
        return "revert", action.to_revision, 0
    if isinstance(action, Undo):
        return "undo", action.receipt
    if isinstance(action, DeleteFolder):
        return ("delete",)
    verb = "move" if action.move else "copy"
    return verb, unescape(action.source), unescape(action.destination)


async def _digest(plan: Plan) -> str:
    """Identify a plan. A pair's revision stands for its value."""
    digest = hashlib.sha256(b"%d" % plan.revision)
    for number, step in enumerate(plan.steps(), 1):
        for change in step:
            pairs = [p and (p.mod_revision, p.lease) for p in (change.old, change.new)]
            digest.update(msgspec.msgpack.encode((change.key, pairs)))
        if not number % DIGEST_BATCH_STEPS:
            await asyncio.sleep(0)
    return digest.hexdigest()


async def _describe_change(change: Difference, query: PreviewQuery) -> Json:
    action, pairs = query.action, (change.old, change.new)
    old, new = (pair.value if pair else b"" for pair in pairs)
    key = change.key
    if isinstance(action, Copy) and new:
        # A renderer may hide a value because of its key, which the copy does not have.
        origin = unescape(action.source) + key[len(unescape(action.destination)) :]
        if await asyncio.to_thread(values.has_hidden, origin, new):
            key = origin
    return {
        "key": escape(change.key),
        "kind": change.kind,
        "leases": [format_id(p.lease) if p and p.lease else "" for p in pairs],
        **await values.describe_diff(key, old, new, query.reveal, DIFF_LINES_MAX),
    }
