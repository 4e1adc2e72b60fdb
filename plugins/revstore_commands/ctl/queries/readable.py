"""Finds the revisions that a store can read.

A compaction removes those before one revision, and each restore skips some later ones.
A read gets the same error for both.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from revstore import WatchCanceled
from revstore.client import AsyncClient
from revstore.client.raw import Span
from revstore.errors import ApiError, CompactedError

WATCH_TIMEOUT_S = 1.0
"""A member that has yet to apply the compaction would never cancel the watch."""


async def readable_runs(
    client: AsyncClient, span: Span, oldest: int, current: int
) -> list[range]:
    """Return the runs of readable revisions between two readable ones, oldest first."""
    first = oldest
    runs = []
    while first <= current:
        runs.append(range(first, await _end_of_run(client, span, first, current)))
        first = await next_readable(client, span, runs[-1].stop, current)
    return runs


async def is_readable(client: AsyncClient, span: Span, revision: int) -> bool:
    """Return False if a revision was compacted or skipped."""
    try:
        await client.count(span[0], revision=revision)
    except CompactedError:
        return False
    return True


async def next_readable(
    client: AsyncClient, span: Span, revision: int, current: int
) -> int:
    """Return the first readable revision from ``revision`` on, if that is in the past."""
    if revision >= current or await is_readable(client, span, revision):
        return revision
    # HashKV also reports the compaction revision, but it scans the store and needs root.
    if reported := await _ask_a_watch(client, span, revision):
        return min(reported, current)
    # A search may end after a later skip, so it is only the second choice.
    return await _find_change(client, span, revision, current, to_readable=True)


async def _ask_a_watch(client: AsyncClient, span: Span, revision: int) -> int:
    """Return the revision that a canceled watch names, or 0, as at a limit on watchers."""
    watcher = client.watch(span[0], start_revision=revision, puts=False, deletes=False)
    try:
        with suppress(TimeoutError, ApiError):
            async with asyncio.timeout(WATCH_TIMEOUT_S):
                await watcher.next_event()
    except WatchCanceled as canceled:
        return canceled.compact_revision if canceled.compact_revision > revision else 0
    finally:
        watcher.close()
    return 0


async def _end_of_run(client: AsyncClient, span: Span, first: int, current: int) -> int:
    """Return the first revision after ``first`` that cannot be read."""
    # A skip is longer than the run before it, so doubling the distance cannot miss it.
    distance = 1
    while (probe := first + distance) < current:
        if not await is_readable(client, span, probe):
            return await _find_change(client, span, first, probe, to_readable=False)
        distance *= 2
    return current + 1


async def _find_change(
    client: AsyncClient, span: Span, low: int, high: int, *, to_readable: bool
) -> int:
    """Return a revision that is as readable as ``high``, and follows one like ``low``."""
    while high - low > 1:
        middle = (low + high) // 2
        if await is_readable(client, span, middle) == to_readable:
            high = middle
        else:
            low = middle
    return high
