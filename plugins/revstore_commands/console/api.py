"""The table of API routes. Each is ``POST /api/NAME``, with a JSON object as body."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, NamedTuple

from revstore.interfaces.plugin_tools import escape
from revstore_commands.console import (
    actions,
    editing,
    insight,
    keys,
    leases,
    value_search,
)
from revstore_commands.console import permissions as need
from revstore_commands.console.context import Context
from revstore_commands.console.wire import Json, Query


class Route(NamedTuple):
    """A handler that returns one document, or yields a stream of them."""

    function: Callable[[Context, Any], Awaitable[Json] | AsyncGenerator[Json]]
    query: type[Query]
    needs: need.Need = need.root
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
    "children": Route(keys.children, keys.ChildrenQuery, need.read_prefix),
    "search": Route(keys.search, keys.SearchQuery, need.read_prefix),
    "search-values": Route(
        value_search.search, value_search.ValueSearchQuery, need.read_prefix
    ),
    "missing": Route(keys.missing, keys.KeysQuery, need.read_any),
    "revisions": Route(keys.revisions, Query, need.read_any),
    "key": Route(keys.read, keys.ValueQuery, need.read_key),
    "history": Route(keys.history, keys.KeyQuery, need.read_key),
    "change": Route(keys.change, keys.ChangeQuery, need.read_key),
    "differences": Route(keys.differences, keys.PrefixQuery, need.read_prefix),
    "watch": Route(keys.watch, keys.PrefixQuery, need.read_prefix),
    "leases": Route(leases.page, leases.PageQuery, need.read_leased_keys),
    "lease": Route(leases.read, leases.LeaseQuery, need.read_leased_keys),
    "usage": Route(insight.usage, insight.UsageQuery, need.read_prefix),
    "activity": Route(insight.activity, insight.ActivityQuery),
    "clients": Route(insight.clients, Query),
    "disconnect": Route(insight.disconnect, insight.DisconnectQuery, writes=True),
    "put": Route(editing.put, editing.PutQuery, need.change_key, writes=True),
    "delete": Route(editing.delete, editing.DeleteQuery, need.change_key, writes=True),
    "preview": Route(
        actions.preview, actions.PreviewQuery, need.run_action, writes=True
    ),
    "apply": Route(actions.apply, actions.ApplyQuery, need.run_action, writes=True),
    "stop": Route(actions.stop, actions.RunQuery, writes=True),
    "interrupted": Route(actions.interrupted, Query, writes=True),
    "finished": Route(actions.finished, Query, writes=True),
    "dismiss": Route(actions.dismiss, actions.OutcomeQuery, writes=True),
}
