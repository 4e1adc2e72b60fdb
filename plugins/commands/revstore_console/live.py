"""Live changes under a prefix, in reports of bounded size and rate."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator

from revstore import WatchEvent
from revstore.aio import AsyncWatcher
from revstore.client import AsyncClient
from revstore.client.raw import deadline_after, time_left
from revstore_console.wire import Json, describe_pair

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
    """
    while True:
        async with client.watch(prefix=prefix) as watcher:
            report: Json = {"events": [], "omitted": 0, "flooded": False}
            while not report["flooded"]:
                yield report
                report = await _collect(watcher)
        yield report
        await asyncio.sleep(FLOOD_PAUSE_S)


def describe_event(event: WatchEvent) -> Json:
    """Return an event without its value."""
    return {"type": event.type, **describe_pair(event.kv)}


async def _collect(watcher: AsyncWatcher[bytes]) -> Json:
    deadline = deadline_after(REPORT_INTERVAL_S)
    newest: deque[WatchEvent] = deque(maxlen=REPORT_EVENTS_MAX)
    count = size = 0
    flooded = False
    while not flooded and (left_s := time_left(deadline)):
        if batch := await watcher.next_batch(left_s):
            newest += batch.events
            count += len(batch.events)
            size += sum(len(event.key) + len(event.kv.value) for event in batch.events)
            flooded = count > FLOOD_EVENTS or size > FLOOD_BYTES
    events = list(map(describe_event, newest))
    return {"events": events, "omitted": count - len(events), "flooded": flooded}
