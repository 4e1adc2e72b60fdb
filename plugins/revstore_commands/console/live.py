"""Live changes under a prefix, in reports of bounded size and rate."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from operator import attrgetter

from revstore import WatchEvent
from revstore.aio import AsyncWatcher
from revstore.client import AsyncClient
from revstore.client.raw import Span, deadline_after, make_span, time_left
from revstore_commands.console.wire import Json, describe_pair
from revstore_commands.ctl.queries.reading import OPEN_END, readable_spans

REPORT_INTERVAL_S = 0.5
REPORT_EVENTS_MAX = 100
FLOOD_EVENTS = 2_000
FLOOD_BYTES = 8 << 20
"""Beyond either limit within one report, the watch pauses and resumes at the present.
Following a flood would make the console a slow watcher, and a burden to the server."""
FLOOD_PAUSE_S = 1.0


async def follow(client: AsyncClient, prefix: bytes) -> AsyncGenerator[Json]:
    """Yield reports for ever. The first one is empty, and means that the watch is on.

    A report has the newest ``events`` and the number of ``omitted`` older ones.
    ``flooded`` means that the changes until the next report are not seen at all.
    The first one says if it ``is_partial``: the user may read only some of the keys.
    """
    whole = make_span(None, prefix, None, None)
    while True:
        spans = await readable_spans(client, whole)
        async with AsyncExitStack() as stack:
            watchers = [
                await stack.enter_async_context(_watch(client, span)) for span in spans
            ]
            report: Json = {"events": [], "omitted": 0, "flooded": False}
            report["is_partial"] = spans != [whole]
            while not report["flooded"]:
                yield report
                report = await _collect(watchers)
        yield report
        await asyncio.sleep(FLOOD_PAUSE_S)


def describe_event(event: WatchEvent) -> Json:
    """Return an event without its value."""
    return {"type": event.type, **describe_pair(event.kv)}


def _watch(client: AsyncClient, span: Span) -> AsyncWatcher[bytes]:
    start, end = span
    return client.watch(start=start, end=None if end == OPEN_END else end)


async def _collect(watchers: list[AsyncWatcher[bytes]]) -> Json:
    deadline = deadline_after(REPORT_INTERVAL_S)
    newest: list[WatchEvent] = []
    count = size = 0
    flooded = False
    # The first watcher takes the whole interval, while the others' events queue up.
    for watcher in watchers:
        while not flooded and (batch := await watcher.next_batch(time_left(deadline))):
            newest = sorted([*newest, *batch.events], key=attrgetter("revision"))
            del newest[:-REPORT_EVENTS_MAX]
            count += len(batch.events)
            size += sum(len(event.key) + len(event.kv.value) for event in batch.events)
            flooded = count > FLOOD_EVENTS or size > FLOOD_BYTES
    events = list(map(describe_event, newest))
    return {"events": events, "omitted": count - len(events), "flooded": flooded}
