"""Lists the versions of one key that the store still has."""

from __future__ import annotations

from collections import deque
from contextlib import aclosing, suppress

import msgspec

from revstore import KeyValue
from revstore.client import AsyncClient
from revstore.client.raw import INT64_MAX, make_pair, to_key, to_number
from revstore.errors import CompactedError
from revstore_commands.ctl.queries.events import read_events
from revstore_commands.ctl.queries.reading import revision_bounds

ATTEMPTS_MAX = 3
"""Number of times to start over if a compaction removes what is being read."""


class KeyHistory(msgspec.Struct, frozen=True):
    """A key's versions up to a revision."""

    key: bytes
    revision: int
    oldest_revision: int
    """The compaction revision, or 1 if there was no compaction."""
    versions: list[KeyValue]
    """Newest first. A deletion has version 0."""
    more: bool
    """True if the limit cut off older versions."""


async def key_history(
    client: AsyncClient, key: bytes, *, limit: int = 20, revision: int = 0
) -> KeyHistory:
    """Return the newest versions at or before ``revision``; a ``limit`` of 0 means all.

    Raises:
        CompactedError, FutureRevisionError: ``revision`` cannot be read.
    """
    key, limit = to_key(key), to_number(limit, "limit") or INT64_MAX - 1
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(CompactedError):
            return await _read(client, key, limit, revision)
    return await _read(client, key, limit, revision)


async def _read(
    client: AsyncClient, key: bytes, limit: int, revision: int
) -> KeyHistory:
    oldest, current = await revision_bounds(client, (key, b""))
    revision = revision or current
    versions: list[KeyValue] = []
    # Each version leads to the one before it, which is cheap even in a long history.
    position, pair = revision, await client.get(key, revision=revision)
    while pair is not None and len(versions) <= limit:
        versions.append(pair)
        position = pair.mod_revision - 1
        pair = await client.get(key, revision=position) if position >= oldest else None
    if len(versions) <= limit and position >= oldest:
        wanted = limit + 1 - len(versions)
        versions += await _before_gap(client, key, oldest, position, wanted)
    return KeyHistory(key, revision, oldest, versions[:limit], len(versions) > limit)


async def _before_gap(
    client: AsyncClient, key: bytes, oldest: int, last: int, limit: int
) -> list[KeyValue]:
    """Return the versions up to a revision at which the key did not exist."""
    versions: deque[KeyValue] = deque(maxlen=limit)
    first = await client.get(key, revision=oldest)
    if first is not None and first.mod_revision < oldest:
        versions.append(first)
    async with aclosing(read_events(client, (key, b""), oldest, last)) as blocks:
        async for events in blocks:
            versions.extend(make_pair(event.kv) for event in events)
    return list(reversed(versions))
