"""Samples that a client can take: a few stored pairs, and some writes from a watch.

Both are bounded, so that they add little to a busy server's work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby

from revstore import KeyValue, WatchCanceled, WatchEvent
from revstore.client import AsyncClient
from revstore.client.raw import ALL, Span
from revstore.errors import RevstoreError
from revstore_bench.record.prefixes import count_busy
from revstore_bench.record.survey import KeyPart, survey
from revstore_commands.ctl.queries.reading import OPEN_END, readable_spans
from revstore_member.api.recording.effects import Effect, pair_effect
from revstore_member.api.recording.samples import CallSample, Describer, Prefix

KEYS_MAX = 500_000
"""A larger store is not surveyed: counting its keys would hold up etcd's writes."""
EVENTS_MAX = 5000
BYTES_MAX = 16 << 20
SPANS_MAX = 16


@dataclass
class Glimpse:
    """Samples whose weights are not yet in calls."""

    stored: list[CallSample] = field(default_factory=list)
    """Gets of pairs, each weighted by the number of keys that it stands for."""
    writes: list[CallSample] = field(default_factory=list)
    """The effects of consecutive revisions."""
    revisions: int = 0
    prefix_keys: dict[Prefix, int] | None = None
    """The number of keys of the busy prefixes; None if they were not counted."""
    leases: set[int] = field(default_factory=set)
    is_partial: bool = False
    """True if the user may not read all keys."""


async def take_glimpse(client: AsyncClient, keys: int, seconds: float) -> Glimpse:
    """Read from a store of this many keys, and watch it for at most this long.

    Raises:
        ApiError: the user may not read.
        Unavailable: the server does not respond.
    """
    spans = (await readable_spans(client, ALL))[:SPANS_MAX]
    reader = _Reader(client, Glimpse(is_partial=spans != [ALL]))
    if keys <= KEYS_MAX:
        reader.add_stored(await survey(client, spans))
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for span in spans:
                group.create_task(reader.watch(span, EVENTS_MAX // len(spans)))
    glimpse = reader.glimpse
    if keys <= KEYS_MAX:
        with suppress(RevstoreError):  # The user may read only a part of a prefix.
            samples = [*glimpse.stored, *glimpse.writes]
            glimpse.prefix_keys = await count_busy(client, samples)
    return glimpse


class _Reader:
    def __init__(self, client: AsyncClient, glimpse: Glimpse) -> None:
        self._client = client
        self._describer = Describer()
        self._watched_bytes = 0
        self.glimpse = glimpse

    def add_stored(self, parts: Sequence[KeyPart]) -> None:
        for part in parts:
            effect = pair_effect("get", 1, part.first)
            self.glimpse.stored.append(self._describer.describe(effect, part.keys))
            self.glimpse.leases.add(part.first.lease)

    async def watch(self, span: Span, events_max: int) -> None:
        """Describe revisions until there are enough."""
        start, end = span
        last = None if end == OPEN_END else end
        events = 0
        with suppress(WatchCanceled):
            async with self._client.watch(start=start, end=last) as watcher:
                while events < events_max and self._watched_bytes < BYTES_MAX:
                    if (batch := await watcher.next_batch()) is None:
                        return
                    events += len(batch.events)
                    for _, same in groupby(batch.events, lambda e: e.revision):
                        self._add_revision(list(same))

    def _add_revision(self, events: Sequence[WatchEvent]) -> None:
        self.glimpse.revisions += 1
        self.glimpse.leases.update(event.kv.lease for event in events)
        self._watched_bytes += sum(len(event.kv.value) for event in events)
        for effect in self._effects([event.kv for event in events]):
            effect.revision = events[0].revision
            self.glimpse.writes.append(self._describer.describe(effect, 1))

    def _effects(self, pairs: Sequence[KeyValue]) -> Iterator[Effect]:
        choose = self._describer.random.choice
        if puts := [pair for pair in pairs if pair.version]:
            yield pair_effect("put", len(puts), choose(puts))
        if deleted := [pair for pair in pairs if not pair.version]:
            yield Effect(kind="delete", keys=len(deleted), key=choose(deleted).key)
