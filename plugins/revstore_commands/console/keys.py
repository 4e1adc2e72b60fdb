"""Handlers that read keys: the tree, values, history and changes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import pairwise

from revstore.client.raw import ALL, make_span
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.console import listing, live, values
from revstore_commands.console.context import Context
from revstore_commands.console.names import make_reader
from revstore_commands.console.wire import Json, Query, Revision, describe_pair
from revstore_commands.ctl.queries.diff import diff_span
from revstore_commands.ctl.queries.history import key_history
from revstore_commands.ctl.queries.readable import readable_runs
from revstore_commands.ctl.queries.reading import (
    current_revision,
    readable_spans,
    revision_bounds,
)

HISTORY_VERSIONS = 20
DIFFERENCES_MAX = 200
LOOKUPS_AT_ONCE = 50


class PrefixQuery(Query, frozen=True):
    prefix: str = ""
    revision: Revision = 0


class PageQuery(PrefixQuery, frozen=True):
    start: str = ""
    """The ``next`` of the previous page."""


class ChildrenQuery(PageQuery, frozen=True):
    within: str | None = None
    """The folder of a search for ``prefix``. Only its denial is an error."""


class SearchQuery(PageQuery, frozen=True):
    text: str = ""


class KeyQuery(Query, frozen=True):
    key: str
    revision: Revision = 0


class KeysQuery(Query, frozen=True):
    keys: list[str]


class ValueQuery(KeyQuery, frozen=True):
    reveal: bool = True
    """The pages send False until the user asks for the hidden parts."""


class ChangeQuery(Query, frozen=True):
    key: str
    old: Revision
    new: Revision
    reveal: bool = False


async def children(context: Context, query: ChildrenQuery) -> Json:
    prefix, start = unescape(query.prefix), unescape(query.start)
    folder = prefix if query.within is None else unescape(query.within)
    read = await make_reader(context.client, folder)
    return await listing.list_children(read, prefix, start, query.revision)


async def search(context: Context, query: SearchQuery) -> Json:
    text, prefix, start = map(unescape, (query.text, query.prefix, query.start))
    read = await make_reader(context.client, prefix)
    return await listing.search(read, text, prefix, start, query.revision)


async def missing(context: Context, query: KeysQuery) -> Json:
    """Return those of the keys that do not exist."""
    found: list[str] = []
    for start in range(0, len(query.keys), LOOKUPS_AT_ONCE):
        batch = query.keys[start : start + LOOKUPS_AT_ONCE]
        counts = await asyncio.gather(*map(context.client.count, map(unescape, batch)))
        found += [key for key, count in zip(batch, counts, strict=True) if not count]
    return {"keys": found}


async def revisions(context: Context, _: Query) -> Json:
    """Return the range of the revision slider, and the parts that restores skipped."""
    spans = await readable_spans(context.client, ALL)
    oldest, current = await revision_bounds(context.client, spans[0])
    runs = await readable_runs(context.client, spans[0], oldest, current)
    skips = [[str(run.stop), str(later.start)] for run, later in pairwise(runs)]
    return {"oldest": str(oldest), "current": str(current), "skips": skips}


async def read(context: Context, query: ValueQuery) -> Json:
    pair = await context.client.get(unescape(query.key), revision=query.revision)
    return {"pair": pair and await values.describe_value(pair, query.reveal)}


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
    key, found = unescape(query.key), []
    for revision in (query.old, query.new):
        pair = await context.client.get(key, revision=revision) if revision else None
        found.append(pair.value if pair else b"")
    return await values.describe_diff(key, found[0], found[1], query.reveal)


async def differences(context: Context, query: PrefixQuery) -> Json:
    """Return the readable keys under a prefix that differ between a revision and now."""
    client, prefix = context.client, unescape(query.prefix)
    spans = await readable_spans(client, make_span(None, prefix, None, None))
    current = await current_revision(client, spans[0])
    found: list[Json] = []
    for span in spans:
        async with aclosing(diff_span(client, span, query.revision, current)) as stream:
            while len(found) <= DIFFERENCES_MAX and (each := await anext(stream, None)):
                found.append({"key": escape(each.key), "kind": each.kind})
    more = len(found) > DIFFERENCES_MAX
    return {"keys": found[:DIFFERENCES_MAX], "more": more, "current": str(current)}


def watch(context: Context, query: PrefixQuery) -> AsyncGenerator[Json]:
    return live.follow(context.client, unescape(query.prefix))
