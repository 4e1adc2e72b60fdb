"""An immutable sorted table with cheap updates.

A table is a list of chunks; a chunk is a sorted list of keys and the list of their
values. A new version shares all unchanged chunks with the old one, so a batch only
copies the chunk list and the chunks it touches, and never disturbs existing readers.

Invariants:

1. A chunk that is part of a table is never modified.
2. A chunk has at least one key and at most ``CHUNK_KEYS_MAX``.
3. ``first_keys[i]`` is the first key of ``chunks[i]``, and the list is sorted.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import lt

from revstore.interfaces.backend import KeyspaceBatch, Pair

CHUNK_KEYS_MAX = 512
SPLIT_CHUNK_KEYS = 256
"""Number of keys in each part when a large chunk is split."""
IN_PLACE_CHANGES_MAX = 32
"""A chunk with more changes than this is rebuilt instead of edited key by key."""

Chunk = tuple[list[bytes], list[bytes]]


class Table:
    """One version of a keyspace."""

    __slots__ = ("chunks", "first_keys")

    def __init__(
        self, chunks: list[Chunk], first_keys: list[bytes] | None = None
    ) -> None:
        self.chunks = chunks
        self.first_keys = (
            [keys[0] for keys, _ in chunks] if first_keys is None else first_keys
        )

    def get(self, key: bytes) -> bytes | None:
        index = bisect_right(self.first_keys, key) - 1
        if index < 0:
            return None
        keys, values = self.chunks[index]
        slot = bisect_left(keys, key)
        if slot < len(keys) and keys[slot] == key:
            return values[slot]
        return None

    def runs(self, lo: bytes, hi: bytes | None, reverse: bool) -> Iterator[list[Pair]]:
        """Yield the pairs with lo <= key < hi, one list per chunk."""
        start, end = self._overlapping(lo, hi)
        order = range(end - 1, start - 1, -1) if reverse else range(start, end)
        for index in order:
            keys, values = self.chunks[index]
            left = bisect_left(keys, lo)
            right = len(keys) if hi is None else bisect_left(keys, hi)
            run = list(zip(keys[left:right], values[left:right], strict=True))
            if reverse:
                run.reverse()
            if run:
                yield run

    def keys(self, lo: bytes, hi: bytes | None, limit: int) -> list[bytes]:
        """Return the first ``limit`` keys with lo <= key < hi."""
        found: list[bytes] = []
        for index in range(*self._overlapping(lo, hi)):
            keys = self.chunks[index][0]
            right = len(keys) if hi is None else bisect_left(keys, hi)
            found += keys[bisect_left(keys, lo) : right]
            if len(found) >= limit:
                break
        return found[:limit]

    def neighbors(self, key: bytes) -> tuple[Pair | None, Pair | None]:
        """Return the last pair before a key and the first pair at or after it."""
        index, before = bisect_left(self.first_keys, key), None
        if index:
            keys, values = self.chunks[index - 1]
            slot = bisect_left(keys, key)
            before = keys[slot - 1], values[slot - 1]
            if slot < len(keys):
                return before, (keys[slot], values[slot])
        if index == len(self.chunks):
            return before, None
        keys, values = self.chunks[index]
        return before, (keys[0], values[0])

    def count(self, lo: bytes, hi: bytes | None) -> int:
        """Return the number of keys with lo <= key < hi."""
        start, end = self._overlapping(lo, hi)
        overlapping = self.chunks[start:end]
        if not overlapping:
            return 0
        total = sum(len(keys) for keys, _ in overlapping) - bisect_left(
            overlapping[0][0], lo
        )
        last = overlapping[-1][0]
        return total if hi is None else total - len(last) + bisect_left(last, hi)

    def with_changes(self, changes: KeyspaceBatch) -> Table:
        """Return a new version with range deletes, then deletes, then puts applied."""
        table = self
        for lo, hi in changes.delete_ranges:
            table = table._without_range(lo, hi)
        updates: dict[bytes, bytes | None] = dict.fromkeys(changes.deletes)
        updates.update(changes.puts)
        return table._merged(updates) if updates else table

    def _overlapping(self, lo: bytes, hi: bytes | None) -> tuple[int, int]:
        """Return the bounds of the chunks that may hold keys in the range."""
        if hi is not None and lo >= hi:
            return 0, 0
        start = max(bisect_right(self.first_keys, lo) - 1, 0)
        return start, len(self.chunks) if hi is None else bisect_left(
            self.first_keys, hi
        )

    def _without_range(self, lo: bytes, hi: bytes | None) -> Table:
        start, end = self._overlapping(lo, hi)
        kept: list[Chunk] = []
        for keys, values in self.chunks[start:end]:
            left = bisect_left(keys, lo)
            right = len(keys) if hi is None else bisect_left(keys, hi)
            if left or right < len(keys):
                kept.append(
                    (keys[:left] + keys[right:], values[:left] + values[right:])
                )
        return Table(self.chunks[:start] + kept + self.chunks[end:])

    def _merged(self, updates: dict[bytes, bytes | None]) -> Table:
        keys = sorted(updates)
        old = self.chunks
        if not old:
            return Table(_split([(key, updates[key]) for key in keys]))
        chunks: list[Chunk] = []
        first_keys: list[bytes] = []
        copied = 0
        left = 0
        while left < len(keys):
            index = max(bisect_right(self.first_keys, keys[left]) - 1, 0)
            right = len(keys)
            if index + 1 < len(old):
                right = bisect_left(keys, self.first_keys[index + 1], left)
            pieces = _merge(old[index], keys[left:right], updates)
            chunks += old[copied:index]
            first_keys += self.first_keys[copied:index]
            chunks += pieces
            first_keys += [piece[0][0] for piece in pieces]
            copied = index + 1
            left = right
        return Table(chunks + old[copied:], first_keys + self.first_keys[copied:])

    def verify(self) -> list[str]:
        """Return a description of each violated invariant."""
        problems = []
        all_keys = list(chain.from_iterable(keys for keys, _ in self.chunks))
        if not all(map(lt, all_keys, all_keys[1:])):
            problems.append("keys are out of order")
        for index, (keys, values) in enumerate(self.chunks):
            if not 0 < len(keys) <= CHUNK_KEYS_MAX or len(keys) != len(values):
                problems.append(
                    f"chunk {index} has {len(keys)} keys, {len(values)} values"
                )
            elif keys[0] != self.first_keys[index]:
                problems.append(f"chunk {index} is not listed under its first key")
        return problems


def _merge(
    chunk: Chunk, changed: list[bytes], updates: dict[bytes, bytes | None]
) -> list[Chunk]:
    """Return a chunk with its changes applied, split if it has become too large."""
    keys, values = list(chunk[0]), list(chunk[1])
    if len(changed) > IN_PLACE_CHANGES_MAX:
        merged: dict[bytes, bytes | None] = dict(zip(keys, values, strict=True))
        for key in changed:
            merged[key] = updates[key]
        return _split(sorted(merged.items()))
    for key in changed:
        value = updates[key]
        slot = bisect_left(keys, key)
        present = slot < len(keys) and keys[slot] == key
        if value is None:
            if present:
                del keys[slot], values[slot]
        elif present:
            values[slot] = value
        else:
            keys.insert(slot, key)
            values.insert(slot, value)
    if len(keys) <= CHUNK_KEYS_MAX:
        return [(keys, values)] if keys else []
    half = len(keys) // 2
    return [(keys[:half], values[:half]), (keys[half:], values[half:])]


def _split(pairs: list[tuple[bytes, bytes | None]]) -> list[Chunk]:
    """Split sorted pairs into chunks; pairs with the value None are dropped."""
    keys = [key for key, value in pairs if value is not None]
    values = [value for _, value in pairs if value is not None]
    size = CHUNK_KEYS_MAX if len(keys) <= CHUNK_KEYS_MAX else SPLIT_CHUNK_KEYS
    starts = range(0, len(keys), size)
    return [(keys[i : i + size], values[i : i + size]) for i in starts]
