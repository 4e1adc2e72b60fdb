"""Measures the space that keys and their history use in a running cluster."""

from __future__ import annotations

from contextlib import aclosing, suppress

from revstore.client.aio import AsyncClient
from revstore.errors import CompactedError
from revstore.inspection.events import read_events
from revstore.inspection.progress import Progress, no_progress
from revstore.inspection.reading import (
    is_etcd,
    read_pairs,
    readable_spans,
    revision_bounds,
)
from revstore.inspection.tally import Tally, open_tally
from revstore.inspection.usage_tree import Shape, TreeBuilder, Usage
from revstore.library.arguments import Span, make_span
from revstore.proto.kv_pb2 import Event

ATTEMPTS_MAX = 3
"""Number of times to start over if a compaction removes what is being read."""
ETCD_REVISIONS_MAX = 20_000
"""For every 1,000 revisions that etcd sends to a lagging watch, it reads all later ones
and blocks writes meanwhile. Only this many are read unless the caller asks for more."""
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
        tree = TreeBuilder(prefix, shape)
        with suppress(CompactedError), open_tally() as tally:
            await _count_history(client, spans, first, revision, tally, progress)
            if first <= revision:
                # Events lose their previous version, silently, when it is compacted.
                await client.count(spans[0][0], revision=first - 1)
            await _count_keys(client, spans, revision, tally, tree, progress)
            return tree.finish(revision, oldest, notes + skipped)
    tree = TreeBuilder(prefix, shape)
    with open_tally() as tally:
        await _count_keys(client, spans, 0, tally, tree, progress)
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


async def _count_history(
    client: AsyncClient,
    spans: list[Span],
    first: int,
    last: int,
    tally: Tally,
    progress: Progress,
) -> None:
    rows = 0
    for span in spans:
        blocks = read_events(client, span, first, last, prev_kv=True)
        async with aclosing(blocks):
            async for events in blocks:
                for event in events:
                    pair = event.kv
                    if pair.version == 1:
                        continue
                    key = pair.key
                    if event.HasField("prev_kv"):
                        tally.add(key, len(key) + len(event.prev_kv.value))
                    if event.type == Event.DELETE:
                        tally.add(key, len(key))
                rows += len(events)
                progress("reading history", rows)


async def _count_keys(
    client: AsyncClient,
    spans: list[Span],
    revision: int,
    tally: Tally,
    tree: TreeBuilder,
    progress: Progress,
) -> None:
    """Merge the live keys with the tally of their history; both are in key order."""
    rows, history = 0, tally.rows()
    old = next(history, None)
    for span in spans:
        async with aclosing(read_pairs(client, span, revision)) as blocks:
            async for pairs in blocks:
                for pair in pairs:
                    key = pair.key
                    size = len(key) + len(pair.value)
                    while old is not None and old[0] < key:
                        tree.add(*old)
                        old = next(history, None)
                    if old is not None and old[0] == key:
                        tree.add(key, size, *old[2:])
                        old = next(history, None)
                    else:
                        tree.add(key, size, 0, 0)
                rows += len(pairs)
                progress("reading keys", rows)
    while old is not None:
        tree.add(*old)
        old = next(history, None)
