"""Handlers that read keys: the tree, values, history and changes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from revstore.client import AsyncClient
from revstore.client.raw import ALL, make_span
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_console import listing, live
from revstore_console.context import Context
from revstore_console.names import NameReader
from revstore_console.wire import Json, Query, Revision, describe_pair
from revstore_ctl.queries.diff import diff_prefix, diff_values
from revstore_ctl.queries.history import key_history
from revstore_ctl.queries.reading import (
    current_revision,
    readable_spans,
    revision_bounds,
)

HISTORY_VERSIONS = 20
DIFFERENCES_MAX = 200
DIFF_LINES_MAX = 500
DIFF_COLUMNS_MAX = 1_000


class PrefixQuery(Query, frozen=True):
    prefix: str = ""
    revision: Revision = 0


class PageQuery(PrefixQuery, frozen=True):
    start: str = ""
    """The ``next`` of the previous page."""


class SearchQuery(PageQuery, frozen=True):
    text: str = ""


class KeyQuery(Query, frozen=True):
    key: str
    revision: Revision = 0


class ChangeQuery(Query, frozen=True):
    key: str
    old: Revision
    new: Revision


async def children(context: Context, query: PageQuery) -> Json:
    prefix, start = unescape(query.prefix), unescape(query.start)
    read = await _make_reader(context.client, prefix)
    return await listing.list_children(read, prefix, start, query.revision)


async def search(context: Context, query: SearchQuery) -> Json:
    text, prefix, start = map(unescape, (query.text, query.prefix, query.start))
    read = await _make_reader(context.client, prefix)
    return await listing.search(read, text, prefix, start, query.revision)


async def revisions(context: Context, _: Query) -> Json:
    """Return the range of the revision slider."""
    spans = await readable_spans(context.client, ALL)
    oldest, current = await revision_bounds(context.client, spans[0])
    return {"oldest": str(oldest), "current": str(current)}


async def read(context: Context, query: KeyQuery) -> Json:
    pair = await context.client.get(unescape(query.key), revision=query.revision)
    return {"pair": pair and describe_pair(pair) | {"value": pair.value}}


async def history(context: Context, query: KeyQuery) -> Json:
    """Return a page of a key's versions, newest first, without their values."""
    key, revision = unescape(query.key), query.revision
    found = await key_history(
        context.client, key, limit=HISTORY_VERSIONS, revision=revision
    )
    return {
        "versions": list(map(describe_pair, found.versions)),
        "more": found.more,
        "oldest": str(found.oldest_revision),
    }


async def change(context: Context, query: ChangeQuery) -> Json:
    """Return the diff of a key between two revisions; 0 stands for no value."""
    values = []
    for revision in (query.old, query.new):
        key = unescape(query.key)
        pair = await context.client.get(key, revision=revision) if revision else None
        values.append(pair.value if pair else b"")
    lines = await asyncio.to_thread(diff_values, *values)
    result: Json = {"sizes": list(map(len, values)), "same": values[0] == values[1]}
    if lines is None:
        return result | {"lines": None}
    shown = [line[:DIFF_COLUMNS_MAX] for line in lines[:DIFF_LINES_MAX]]
    return result | {"lines": shown, "cut": shown != lines}


async def differences(context: Context, query: PrefixQuery) -> Json:
    """Return the keys under a prefix that differ between a revision and now."""
    client, prefix = context.client, unescape(query.prefix)
    spans = await readable_spans(client, make_span(None, prefix, None, None))
    current = await current_revision(client, spans[0])
    found: list[Json] = []
    async with aclosing(diff_prefix(client, prefix, query.revision, current)) as stream:
        async for each in stream:
            found.append({"key": escape(each.key), "kind": each.kind})
            if len(found) > DIFFERENCES_MAX:
                break
    more = len(found) > DIFFERENCES_MAX
    return {"keys": found[:DIFFERENCES_MAX], "more": more, "current": str(current)}


def watch(context: Context, query: PrefixQuery) -> AsyncGenerator[Json]:
    return live.follow(context.client, unescape(query.prefix))


async def _make_reader(client: AsyncClient, prefix: bytes) -> NameReader:
    spans = await readable_spans(client, make_span(None, prefix, None, None))
    return NameReader(client, spans)
