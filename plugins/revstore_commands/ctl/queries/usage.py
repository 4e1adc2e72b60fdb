"""Measures the space that keys and their history use in a running cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress

from revstore.client import AsyncClient
from revstore.client.raw import Span, make_span
from revstore.errors import CompactedError
from revstore.proto.kv_pb2 import Event
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.events import read_events
from revstore_commands.ctl.queries.readable import next_readable
from revstore_commands.ctl.queries.reading import (
    is_etcd,
    read_pairs,
    readable_spans,
    revision_bounds,
)
from revstore_commands.ctl.queries.tally import open_tally
from revstore_commands.ctl.queries.usage_tree import Shape, TreeBuilder, Usage

ATTEMPTS_MAX = 3
"""Number of times to start over if a compaction removes what is being read."""
ETCD_REVISIONS_MAX = 20_000
"""For every 1,000 revisions that etcd sends to a lagging watch, it reads all later ones
and blocks writes meanwhile. Only this many are read unless the caller asks for more."""
STEP_KEYS = 1000
DEFAULT_SHAPE = Shape()


async def measure_usage(
    client: AsyncClient,
    prefix: bytes = b"",
    *,
    shape: Shape = DEFAULT_SHAPE,
    history: bool = True,
    since: int = 0,
    progress: Progress = no_progress,
) -> Usage:
    """Return the space used under a prefix, as far as the user may read it.

    ``since`` counts only the versions that were replaced at or after that revision.
    """
    span = make_span(None, prefix, None, None)
    spans = await readable_spans(client, span)
    notes = [] if spans == [span] else ["only keys that this user may read are counted"]
    for _ in range(ATTEMPTS_MAX):
        oldest, revision = await revision_bounds(client, spans[0])
        first, skipped = revision + 1, ["history is not counted"]
        if history:
            first, skipped = await _history_start(client, oldest, revision, since)
        if first == since:
            # The count starts from the revision before, which a restore may have skipped.
            first = await next_readable(client, spans[0], first - 1, revision) + 1
        tree = TreeBuilder(prefix, shape)
        with suppress(CompactedError):
            if first > revision:
                await _count_live(client, spans, revision, tree, progress)
            else:
                await _count_versions(client, spans, first, revision, tree, progress)
            return tree.finish(revision, oldest, notes + skipped)
    tree = TreeBuilder(prefix, shape)
    await _count_live(client, spans, 0, tree, progress)
    notes.append(
        "compactions kept interrupting, so history is not counted, and the keys may be "
        "from several revisions"
    )
    oldest, revision = await revision_bounds(client, spans[0])
    return tree.finish(revision, oldest, notes)


async def _history_start(
    client: AsyncClient, oldest: int, revision: int, since: int
) -> tuple[int, list[str]]:
    """Return the first revision to read, and a note if that omits some history."""
    first, advice = since, ""
    if not since and revision - oldest > ETCD_REVISIONS_MAX and await is_etcd(client):
        first = revision - ETCD_REVISIONS_MAX + 1
        advice = (
            ", because etcd delays writes while it reads history; measure a snapshot "
            "file to count all of it"
        )
    if first <= oldest + 1:
        return oldest + 1, []
    return first, [f"versions replaced before revision {first} are not counted{advice}"]


async def _count_live(
    client: AsyncClient,
    spans: list[Span],
    revision: int,
    tree: TreeBuilder,
    progress: Progress,
) -> None:
    def add(key: bytes, size: int) -> None:
        tree.add(key, size, 0, 0)

    await _read_sizes(client, spans, revision, add, progress)


async def _count_versions(
    client: AsyncClient,
    spans: list[Span],
    first: int,
    last: int,
    tree: TreeBuilder,
    progress: Progress,
) -> None:
    """Count the keys as they were before ``first``, and replay the changes since.

    This transfers each version once. Asking for each event's previous version instead
    would make the server hold all the values of a large deletion in memory.
    """
    with open_tally() as tally:

        def add(key: bytes, size: int) -> None:
            tally.add(key, size, size)

        if (
            first > 2
        ):  # Revision 1 has no keys, and a server searches long to find that.
            await _read_sizes(client, spans, first - 1, add, progress)
        rows = 0
        for span in spans:
            async with aclosing(read_events(client, span, first, last)) as blocks:
                async for events in blocks:
                    for event in events:
                        pair = event.kv
                        size = len(key := pair.key) + len(pair.value)
                        tally.add(key, size, 0 if event.type == Event.DELETE else size)
                    rows += len(events)
                    progress("reading history", rows)
        for rows, row in enumerate(tally.rows()):
            tree.add(*row)
            if not rows % STEP_KEYS:
                progress("adding up", rows)
                await asyncio.sleep(0)  # The loop may have other work.


async def _read_sizes(
    client: AsyncClient,
    spans: list[Span],
    revision: int,
    add: Callable[[bytes, int], None],
    progress: Progress,
) -> None:
    rows = 0
    for span in spans:
        async with aclosing(read_pairs(client, span, revision)) as blocks:
            async for pairs in blocks:
                for pair in pairs:
                    add(key := pair.key, len(key) + len(pair.value))
                rows += len(pairs)
                progress("reading keys", rows)
