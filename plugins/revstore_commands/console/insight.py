"""Handlers for the Space and Load pages, which show ``ctl du``, ``top`` and ``clients``."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated

import msgspec

from revstore.client import AsyncClient
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.console.context import Context
from revstore_commands.console.listing import list_children
from revstore_commands.console.names import make_reader
from revstore_commands.console.own_connections import own_addresses
from revstore_commands.console.tracking import Tracker
from revstore_commands.console.wire import Json, Query, RejectedError
from revstore_commands.ctl.progress import Progress
from revstore_commands.ctl.queries import connections
from revstore_commands.ctl.queries.activity import ActivityUnsupported, watch_activity
from revstore_commands.ctl.queries.usage import measure_usage
from revstore_commands.ctl.queries.usage_tree import Node, Shape

CONNECTIONS_SHOWN = 100
CONNECTIONS_INTERVAL_S = 2.0
TREEMAP_DEPTH = 3
TREEMAP_CHILDREN = 24
SINGLE_FOLDERS_MAX = 6
"""The map goes deeper by up to this many levels to reach the first that branches."""


class UsageQuery(Query, frozen=True):
    prefix: str = ""
    history: bool = True


class ActivityQuery(Query, frozen=True):
    depth: Annotated[int, msgspec.Meta(ge=1, le=8)] = 2


class DisconnectQuery(Query, frozen=True):
    address: str
    member: str


async def usage(context: Context, query: UsageQuery) -> AsyncGenerator[Json]:
    """Yield the progress of a measurement, and then its result."""
    tracker = Tracker()
    work = _measure(context.client, query, tracker)
    async with aclosing(tracker.follow(work)) as reports:
        async for report in reports:
            yield report


def activity(context: Context, query: ActivityQuery) -> AsyncGenerator[Json]:
    """Yield reports of the load; the members sample only while this runs."""
    return _relay(watch_activity(context.client, depth=query.depth))


async def clients(context: Context, _: Query) -> AsyncGenerator[Json]:
    """Yield lists of the heaviest connections, with the console's own ones marked."""
    reports = connections.watch_connections(
        context.client, interval_s=CONNECTIONS_INTERVAL_S, limit=CONNECTIONS_SHOWN
    )
    async with aclosing(_relay(reports)) as documents:
        async for document in documents:
            own = own_addresses()
            for row in document["connections"]:
                # Behind a tunnel, only the member knows the console's address.
                row["is_own"] = row["is_caller"] or row["address"] in own
            yield document


async def disconnect(context: Context, query: DisconnectQuery) -> Json:
    try:
        await connections.disconnect(context.client, query.address, query.member)
    except connections.NoSuchConnectionError as error:
        raise RejectedError(409, "conflict", str(error)) from error
    return {}


async def _relay(reports: AsyncGenerator[msgspec.Struct]) -> AsyncGenerator[Json]:
    try:
        async with aclosing(reports):
            async for report in reports:
                yield msgspec.to_builtins(report)
    except ActivityUnsupported as error:
        raise RejectedError(501, "unsupported", str(error)) from error


async def _measure(client: AsyncClient, query: UsageQuery, progress: Progress) -> Json:
    prefix = unescape(query.prefix)
    depth = max(TREEMAP_DEPTH, await _count_single_folders(client, prefix) + 2)
    result = await measure_usage(
        client,
        prefix,
        shape=Shape(depth=depth, top=TREEMAP_CHILDREN),
        history=query.history,
        progress=progress,
    )
    return {
        "root": _describe_node(result.root),
        "revision": str(result.revision),
        "oldest": str(result.oldest_revision),
        "most_rewritten": list(map(_describe_node, result.most_rewritten)),
        "largest": list(map(_describe_node, result.largest)),
        "notes": result.notes,
    }


async def _count_single_folders(client: AsyncClient, prefix: bytes) -> int:
    """Return the number of levels below a prefix that hold nothing but one folder."""
    read = await make_reader(client, prefix)
    for count in range(SINGLE_FOLDERS_MAX):
        page = await list_children(read, prefix)
        if [entry["folder"] for entry in page["entries"]] != [True]:
            return count
        prefix = unescape(page["entries"][0]["key"])
    return SINGLE_FOLDERS_MAX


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
