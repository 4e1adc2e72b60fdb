"""Handlers that restore, copy, rename and delete many keys, with a preview.

No plan is kept between the two requests. ``apply`` makes it again at the preview's
revision, so the writer's guards compare each key with what the preview showed.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import islice
from typing import Annotated

import msgspec

from revstore.client import AsyncClient
from revstore.client.raw import INT64_MAX
from revstore.errors import CompactedError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_console import values
from revstore_console.context import Context
from revstore_console.runs import Run
from revstore_console.tracking import Tracker
from revstore_console.wire import (
    Json,
    Query,
    RejectedError,
    Revision,
    describe_error,
    format_id,
)
from revstore_ctl.changes.plan import Plan, open_plan
from revstore_ctl.changes.planning import (
    EndedLeases,
    State,
    plan_copy,
    plan_delete,
    plan_revert,
    select,
)
from revstore_ctl.changes.writing import Writer
from revstore_ctl.objections import find_objections
from revstore_ctl.progress import Progress
from revstore_ctl.queries.diff import Difference
from revstore_ctl.queries.reading import current_revision
from revstore_ctl.transfer.importer import Existing

CHANGES_SHOWN = 20
DIFF_LINES_MAX = 100
DIGEST_BATCH_STEPS = 1000

PastRevision = Annotated[int, msgspec.Meta(ge=1, le=INT64_MAX)]
"""Not 0, which would mean the present."""


class Revert(Query, frozen=True, tag_field="kind", tag="revert"):
    names: Annotated[list[str], msgspec.Meta(min_length=1, max_length=2)]
    """Undoing a move takes two."""
    is_prefix: bool
    to_revision: PastRevision
    leases: EndedLeases = EndedLeases.SKIP
    until: Revision = 0


class Copy(Query, frozen=True, tag_field="kind", tag="copy"):
    source: str
    destination: str
    is_prefix: bool
    move: bool = False
    existing: Existing = Existing.FAIL


class DeleteFolder(Query, frozen=True, tag_field="kind", tag="delete"):
    prefix: Annotated[str, msgspec.Meta(min_length=1)]


Action = Revert | Copy | DeleteFolder


class PreviewQuery(Query, frozen=True):
    action: Action
    reveal: bool = False


class RunQuery(Query, frozen=True):
    digest: str
    """The preview's ``digest``."""


class ApplyQuery(RunQuery, frozen=True):
    action: Action
    revision: PastRevision
    """The preview's ``revision``."""


async def preview(context: Context, query: PreviewQuery) -> AsyncGenerator[Json]:
    """Yield progress, and then what the action would change. Nothing is written."""
    tracker = Tracker()
    work = _preview(context.client, query, tracker)
    async with aclosing(tracker.follow(work)) as reports:
        async for report in reports:
            yield report


async def apply(context: Context, query: ApplyQuery) -> AsyncGenerator[Json]:
    """Yield progress, and then the outcome, whose ``failure`` is None on success."""
    undo = _undo(query.action, query.revision)
    action = msgspec.to_builtins(query.action)
    if isinstance(query.action, Revert):
        action["to_revision"] = str(query.action.to_revision)
        action["until"] = str(query.action.until)
    with context.runs.start(query.digest, action, undo) as run:
        work = _apply(context.client, query, run)
        async with aclosing(run.tracker.follow(work)) as reports:
            async for report in reports:
                yield report | run.describe()


async def stop(context: Context, query: RunQuery) -> Json:
    """End an ``apply`` after its current transaction."""
    context.runs.stop(query.digest)
    return {}


async def interrupted(context: Context, _: Query) -> Json:
    """Return the outcomes of the actions whose page went away."""
    return {"outcomes": list(context.runs.interrupted.values())}


async def dismiss(context: Context, query: RunQuery) -> Json:
    context.runs.interrupted.pop(query.digest, None)
    return {}


async def _preview(
    client: AsyncClient, query: PreviewQuery, progress: Progress
) -> Json:
    names, is_prefix = _targets(query.action)
    span = select(unescape(names[0]), is_prefix)
    with open_plan(await current_revision(client, span)) as plan:
        await _fill(plan, client, query.action, progress)
        writer = Writer(client, plan)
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
            "detached": plan.detached_count,
            "is_atomic": writer.is_atomic,
            "undo": _undo(query.action, plan.revision),
        }


async def _apply(client: AsyncClient, query: ApplyQuery, run: Run) -> Json:
    try:
        with open_plan(query.revision) as plan:
            try:
                await _fill(plan, client, query.action, run.tracker)
            except CompactedError as error:
                message = "the store was compacted after the preview"
                raise RejectedError(409, "conflict", message) from error
            # Leases have no revisions, so only they can make the two plans differ.
            if await _digest(plan) != query.digest:
                message = (
                    "a lease has ended or the action has changed since the preview"
                )
                raise RejectedError(409, "conflict", message)
            run.writer, run.total = Writer(client, plan), plan.counts.total()
            await run.writer.rehearse(run.tracker)
            await run.writer.write(run.tracker)
    except RevstoreError as error:
        return {"failure": describe_error(error)[1]}
    return {"failure": None}


async def _fill(
    plan: Plan, client: AsyncClient, action: Action, progress: Progress
) -> None:
    if isinstance(action, Revert):
        spans = [select(unescape(name), action.is_prefix) for name in action.names]
        wanted = State(client, action.to_revision)
        await plan_revert(
            plan, client, spans, wanted, action.leases, progress, action.until
        )
    elif isinstance(action, DeleteFolder):
        await plan_delete(plan, client, select(unescape(action.prefix), True), progress)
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
    if isinstance(action, Revert):
        return action.names, action.is_prefix
    if isinstance(action, DeleteFolder):
        return [action.prefix], True
    return [action.source] * action.move + [action.destination], action.is_prefix


def _undo(action: Action, revision: int) -> Json:
    """Return the action that takes back one that was previewed at ``revision``."""
    names, is_prefix = _targets(action)
    return {
        "kind": "revert",
        "names": names,
        "is_prefix": is_prefix,
        "to_revision": str(revision),
    }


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
