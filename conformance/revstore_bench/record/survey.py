"""Reads a few pairs that stand for all of a store's, whatever its keys look like.

A response counts the keys of its range. So the key space can be split into parts of
known sizes, the largest first, and each part's first pair stands for that many.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from revstore.client import AsyncClient
from revstore.client.raw import RANGE, Span, connection_of
from revstore.proto import kv_pb2, rpc_pb2
from revstore_commands.ctl.queries.reading import OPEN_END

RANGES_MAX = 400
BYTES_MAX = 16 << 20
COUNTED_KEYS_MAX = 4_000_000
"""A server visits all keys of a range to count them, whatever its limit."""


@dataclass
class KeyPart:
    """The keys from a pair's up to an end."""

    first: kv_pb2.KeyValue
    end: bytes
    keys: int
    shared_bytes: int = 0
    """All keys are known to have this long a prefix in common."""


async def survey(client: AsyncClient, spans: Sequence[Span]) -> list[KeyPart]:
    """Split the spans into parts, with one small read at a time."""
    connection = connection_of(client)
    parts: list[KeyPart] = []
    counted = size = 0

    async def add_part(start: bytes, end: bytes, shared_bytes: int = 0) -> int:
        nonlocal counted, size
        request = rpc_pb2.RangeRequest(
            key=start, range_end=end, limit=1, serializable=True
        )
        response = await connection.caller.call(RANGE, request, connection.options)
        counted += response.count
        size += response.ByteSize()
        if response.kvs:
            parts.append(KeyPart(response.kvs[0], end, response.count, shared_bytes))
        return response.count

    for span in spans:
        await add_part(*span)
    for _ in range(RANGES_MAX):
        part = max(parts, key=lambda part: part.keys, default=None)
        if not part or part.keys < 2 or counted > COUNTED_KEYS_MAX or size > BYTES_MAX:
            break
        start = _next_branch(part)
        if start and (part.end == OPEN_END or start < part.end):
            moved = await add_part(start, part.end, part.shared_bytes)
            part.keys = max(1, part.keys - moved)  # Clients may have added keys.
            part.end = start
        if part.shared_bytes >= len(part.first.key):
            part.keys = 1  # The part now ends right after its first key.
        part.shared_bytes += 1
    return parts


def _next_branch(part: KeyPart) -> bytes:
    """Return the first possible key that differs in the byte after the shared ones."""
    key, position = part.first.key, part.shared_bytes
    if position >= len(key):
        return key + b"\0"
    return b"" if key[position] == 255 else key[:position] + bytes([key[position] + 1])
