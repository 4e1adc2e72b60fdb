"""An immutable sorted table with cheap updates.

A table is a list of chunks; a chunk is a sorted list of keys and the list of their
values. A new version shares all unchanged chunks. So a batch costs the chunks that it
changes plus one pass over the list of chunks, and readers of an old version are not
affected.

Invariants:

1. A chunk that is part of a table is never modified.
2. A chunk has at least one key and at most ``CHUNK_KEYS_MAX``.
3. ``firsts[i]`` is the first key of ``chunks[i]``, and they ascend.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import lt

from revstore.interfaces.backend import KeyspaceBatch, Pair

CHUNK_KEYS_MAX = 512
CHUNK_KEYS_NEW = 256
"""Number of keys in each part when a large chunk is split."""
MERGE_KEYS_FEW = 32
"""Maximum number of changes that are applied to a chunk one by one; more are merged."""

Chunk = tuple[list[bytes], list[bytes]]


class Table:
    """One version of a keyspace."""

    __slots__ = ("chunks", "firsts")

    def __init__(self, chunks: list[Chunk], firsts: list[bytes] | None = None) -> None:
        self.chunks = chunks
        self.firsts = [keys[0] for keys, _ in chunks] if firsts is None else firsts

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        at = bisect_right(self.firsts, key) - 1
        if at < 0:
            return None
        keys, values = self.chunks[at]
        slot = bisect_left(keys, key)
        if slot < len(keys) and keys[slot] == key:
            return values[slot]
        return None

    def runs(self, lo: bytes, hi: bytes | None, reverse: bool) -> Iterator[list[Pair]]:
        """Yield the pairs with lo <= key < hi, one list per chunk."""
        if hi is not None and lo >= hi:
            return
        start = max(bisect_right(self.firsts, lo) - 1, 0)
        end = len(self.chunks) if hi is None else bisect_left(self.firsts, hi)
        order = range(end - 1, start - 1, -1) if reverse else range(start, end)
        for at in order:
            keys, values = self.chunks[at]
            left = bisect_left(keys, lo)
            right = len(keys) if hi is None else bisect_left(keys, hi)
            run = list(zip(keys[left:right], values[left:right], strict=True))
            if reverse:
                run.reverse()
            if run:
                yield run

    def count(self, lo: bytes, hi: bytes | None) -> int:
        """Return the number of keys with lo <= key < hi."""
        if hi is not None and lo >= hi:
            return 0
        start = max(bisect_right(self.firsts, lo) - 1, 0)
        end = len(self.chunks) if hi is None else bisect_left(self.firsts, hi)
        inside = self.chunks[start:end]
        if not inside:
            return 0
        total = sum(len(keys) for keys, _ in inside) - bisect_left(inside[0][0], lo)
        last = inside[-1][0]
        return total if hi is None else total - len(last) + bisect_left(last, hi)

    def changed(self, changes: KeyspaceBatch) -> Table:
        """Return a new version with range deletes, then deletes, then puts applied."""
        chunks = self.chunks
        for lo, hi in changes.delete_ranges:
            chunks = _without_range(chunks, lo, hi)
        table = self if chunks is self.chunks else Table(chunks)
        updates: dict[bytes, bytes | None] = dict.fromkeys(changes.deletes)
        updates.update(changes.puts)
        return table._merged(updates) if updates else table

    def _merged(self, updates: dict[bytes, bytes | None]) -> Table:
        keys = sorted(updates)
        old = self.chunks
        if not old:
            return Table(_split([(key, updates[key]) for key in keys]))
        chunks: list[Chunk] = []
        firsts: list[bytes] = []
        copied = 0
        left = 0
        while left < len(keys):
            at = max(bisect_right(self.firsts, keys[left]) - 1, 0)
            right = len(keys)
            if at + 1 < len(old):
                right = bisect_left(keys, self.firsts[at + 1], left)
            pieces = _merge(old[at], keys[left:right], updates)
            chunks += old[copied:at]
            firsts += self.firsts[copied:at]
            chunks += pieces
            firsts += [piece[0][0] for piece in pieces]
            copied = at + 1
            left = right
        return Table(chunks + old[copied:], firsts + self.firsts[copied:])

    def faults(self) -> list[str]:
        """Return a description of each violated invariant."""
        faults = []
        all_keys = list(chain.from_iterable(keys for keys, _ in self.chunks))
        if not all(map(lt, all_keys, all_keys[1:])):
            faults.append("keys do not ascend")
        for at, (keys, values) in enumerate(self.chunks):
            if not 0 < len(keys) <= CHUNK_KEYS_MAX or len(keys) != len(values):
                faults.append(f"chunk {at} has {len(keys)} keys, {len(values)} values")
            elif keys[0] != self.firsts[at]:
                faults.append(f"chunk {at} is not listed under its first key")
        return faults


def _without_range(chunks: list[Chunk], lo: bytes, hi: bytes | None) -> list[Chunk]:
    if hi is not None and lo >= hi:
        return chunks
    firsts = [keys[0] for keys, _ in chunks]
    start = max(bisect_right(firsts, lo) - 1, 0)
    end = len(chunks) if hi is None else bisect_left(firsts, hi)
    kept: list[Chunk] = []
    for keys, values in chunks[start:end]:
        left = bisect_left(keys, lo)
        right = len(keys) if hi is None else bisect_left(keys, hi)
        if left or right < len(keys):
            chunk = (keys[:left] + keys[right:], values[:left] + values[right:])
            kept.append(chunk)
    return chunks[:start] + kept + chunks[end:]


def _merge(
    chunk: Chunk, changed: list[bytes], updates: dict[bytes, bytes | None]
) -> list[Chunk]:
    """Return a chunk with its changes applied, split if it has become too large."""
    keys, values = list(chunk[0]), list(chunk[1])
    if len(changed) > MERGE_KEYS_FEW:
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
    live = [(key, value) for key, value in pairs if value is not None]
    size = CHUNK_KEYS_MAX if len(live) <= CHUNK_KEYS_MAX else CHUNK_KEYS_NEW
    return [
        (
            [key for key, _ in live[at : at + size]],
            [value for _, value in live[at : at + size]],
        )
        for at in range(0, len(live), size)
    ]
