"""Handlers that read leases."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from typing import Annotated

import msgspec

from revstore.client.raw import TIME_TO_LIVE, connection_of
from revstore.errors import ApiError, Code
from revstore.interfaces.plugin_tools import escape
from revstore.proto import rpc_pb2
from revstore_commands.console.context import Context
from revstore_commands.console.wire import Json, Query, format_id

PAGE_LEASES = 50
LISTED_KEYS_MAX = 3
KEYS_MAX = 1_000

LeaseId = Annotated[str, msgspec.Meta(pattern=r"^-?[0-7]?[0-9a-fA-F]{1,15}$")]


class PageQuery(Query, frozen=True):
    start: LeaseId | None = None


class LeaseQuery(Query, frozen=True):
    id: LeaseId


async def page(context: Context, query: PageQuery) -> Json:
    """Return a page of leases in the order of their IDs, each with a few keys."""
    ids = sorted(await context.client.leases())
    first = bisect_left(ids, int(query.start, 16)) if query.start else 0
    last = first + PAGE_LEASES
    leases = await asyncio.gather(
        *(_describe(context, each, LISTED_KEYS_MAX) for each in ids[first:last])
    )
    following = format_id(ids[last]) if last < len(ids) else None
    return {"leases": leases, "count": len(ids), "next": following}


async def read(context: Context, query: LeaseQuery) -> Json:
    return await _describe(context, int(query.id, 16), KEYS_MAX)


async def _describe(context: Context, lease: int, keys_max: int) -> Json:
    """Describe a lease; ``count`` is None if the user may not read all its keys."""
    # The client's method rejects negative IDs, which the API allows.
    connection = connection_of(context.client)
    call, options = connection.caller.call, connection.options
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
    try:
        response = await call(TIME_TO_LIVE, request, options)
    except ApiError as error:
        if error.code != Code.PERMISSION_DENIED:
            raise
        request.keys = False
        response = await call(TIME_TO_LIVE, request, options)
    return {
        "id": format_id(lease),
        "ttl_s": response.TTL,
        "granted_s": response.grantedTTL,
        "count": len(response.keys) if request.keys else None,
        "keys": list(map(escape, sorted(response.keys)[:keys_max])),
    }
