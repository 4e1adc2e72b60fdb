"""The table of API routes. Each is ``POST /api/NAME``, with a JSON object as body."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, NamedTuple

from revstore.interfaces.plugin_tools import escape
from revstore_console import actions, editing, insight, keys, leases, value_search
from revstore_console.context import Context
from revstore_console.wire import Json, Query


class Route(NamedTuple):
    """A handler that returns one document, or yields a stream of them."""

    function: Callable[[Context, Any], Awaitable[Json] | AsyncGenerator[Json]]
    query: type[Query]
    writes: bool = False


async def _session(context: Context, _: Query) -> Json:
    return {
        "endpoints": context.client.endpoints,
        "user": context.user,
        "source": escape(context.source),
        "allow_writes": context.allow_writes,
    }


async def _cluster(context: Context, _: Query) -> Json:
    return await context.monitor.describe()


ROUTES = {
    "session": Route(_session, Query),
    "cluster": Route(_cluster, Query),
    "children": Route(keys.children, keys.PageQuery),
    "search": Route(keys.search, keys.SearchQuery),
    "search-values": Route(value_search.search, value_search.ValueSearchQuery),
    "missing": Route(keys.missing, keys.KeysQuery),
    "revisions": Route(keys.revisions, Query),
    "key": Route(keys.read, keys.ValueQuery),
    "history": Route(keys.history, keys.KeyQuery),
    "change": Route(keys.change, keys.ChangeQuery),
    "differences": Route(keys.differences, keys.PrefixQuery),
    "watch": Route(keys.watch, keys.PrefixQuery),
    "leases": Route(leases.page, leases.PageQuery),
    "lease": Route(leases.read, leases.LeaseQuery),
    "usage": Route(insight.usage, insight.UsageQuery),
    "activity": Route(insight.activity, insight.ActivityQuery),
    "clients": Route(insight.clients, Query),
    "disconnect": Route(insight.disconnect, insight.DisconnectQuery, writes=True),
    "put": Route(editing.put, editing.PutQuery, writes=True),
    "delete": Route(editing.delete, editing.DeleteQuery, writes=True),
    "preview": Route(actions.preview, actions.PreviewQuery, writes=True),
    "apply": Route(actions.apply, actions.ApplyQuery, writes=True),
    "stop": Route(actions.stop, actions.RunQuery, writes=True),
    "interrupted": Route(actions.interrupted, Query, writes=True),
    "finished": Route(actions.finished, Query, writes=True),
    "dismiss": Route(actions.dismiss, actions.OutcomeQuery, writes=True),
}
