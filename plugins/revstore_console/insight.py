"""Handlers for the Space and Load pages, which show ``ctl du`` and ``ctl top``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated

import msgspec

from revstore.client.raw import cancel_all
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_console.context import Context
from revstore_console.wire import Json, Query, RejectedError
from revstore_ctl.queries.activity import ActivityUnsupported, watch_activity
from revstore_ctl.queries.usage import measure_usage
from revstore_ctl.queries.usage_tree import Node, Shape

PROGRESS_INTERVAL_S = 0.5
TREEMAP = Shape(depth=3, top=24)


class UsageQuery(Query, frozen=True):
    prefix: str = ""
    history: bool = True


class ActivityQuery(Query, frozen=True):
    depth: Annotated[int, msgspec.Meta(ge=1, le=8)] = 2


async def usage(context: Context, query: UsageQuery) -> AsyncGenerator[Json]:
    """Yield the progress of a measurement, and then its result."""
    progress: Json = {"phase": "", "rows": 0}
    task = asyncio.create_task(
        measure_usage(
            context.client,
            unescape(query.prefix),
            shape=TREEMAP,
            history=query.history,
            progress=lambda phase, rows, total=None: progress.update(
                phase=phase, rows=rows
            ),
        )
    )
    try:
        while not (await asyncio.wait([task], timeout=PROGRESS_INTERVAL_S))[0]:
            yield {"progress": progress}
    finally:
        await cancel_all([task])
    result = task.result()
    yield {
        "root": _describe_node(result.root),
        "revision": str(result.revision),
        "oldest": str(result.oldest_revision),
        "most_rewritten": list(map(_describe_node, result.most_rewritten)),
        "largest": list(map(_describe_node, result.largest)),
        "notes": result.notes,
    }


async def activity(context: Context, query: ActivityQuery) -> AsyncGenerator[Json]:
    """Yield reports of the load; the members sample only while this runs."""
    try:
        async with aclosing(
            watch_activity(context.client, depth=query.depth)
        ) as reports:
            async for report in reports:
                yield msgspec.to_builtins(report)
    except ActivityUnsupported as error:
        raise RejectedError(501, "unsupported", str(error)) from error


def _describe_node(node: Node) -> Json:
    return {
        "prefix": escape(node.prefix),
        "is_key": node.is_key,
        "keys": node.keys,
        "live": node.live_bytes,
        "history": node.history_bytes,
        "versions": node.history_versions,
        "entries": node.entries,
        "children": list(map(_describe_node, node.children)),
        "rest": node.rest and _describe_node(node.rest),
    }
