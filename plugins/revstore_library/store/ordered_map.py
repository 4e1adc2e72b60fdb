"""An immutable map in key order, whose versions share all that has not changed.

It is a B-tree of two levels: a list of small dicts. A new version copies that list and
the dicts that it changes, so a reader keeps its own version without a lock or a copy.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

T = TypeVar("T")

CHUNK_KEYS = 128
"""A chunk is split above twice this size, and merged below an eighth of it."""


@dataclass(frozen=True, eq=False, slots=True)
class OrderedMap(Generic[T]):
    """Maps bytes to anything but None."""

    _starts: list[bytes] = field(default_factory=lambda: [b""])
    """A chunk has the keys from its start up to that of the next one."""
    _chunks: list[dict[bytes, T]] = field(default_factory=lambda: [{}])
    _size: int = 0

    def __len__(self) -> int:
        return self._size

    def get(self, key: bytes) -> T | None:
        return self._chunks[bisect_right(self._starts, key) - 1].get(key)

    def items(self, start: bytes = b"") -> Iterator[tuple[bytes, T]]:
        """Yield the items from ``start`` on, in key order."""
        for index in range(bisect_right(self._starts, start) - 1, len(self._chunks)):
            chunk = self._chunks[index]
            for key in sorted(chunk):
                if key >= start:
                    yield key, chunk[key]

    def updated(self, changes: Mapping[bytes, T | None]) -> OrderedMap[T]:
        """Return a version with these values, in which None removes a key."""
        if not changes:
            return self
        starts = self._starts
        chunks = self._chunks.copy()
        copied = self._by_chunk(changes)
        for index, part in copied.items():
            chunk = chunks[index] = chunks[index].copy()
            for key, value in part.items():
                if value is None:
                    chunk.pop(key, None)
                else:
                    chunk[key] = value
        growth = sum(len(chunks[index]) - len(self._chunks[index]) for index in copied)
        if uneven := [index for index in copied if _is_uneven(chunks, index)]:
            starts = starts.copy()
            # From the end, so that the other indexes stay valid.
            for index in sorted(uneven, reverse=True):
                _rebalance(starts, chunks, index)
        return OrderedMap(starts, chunks, self._size + growth)

    def differences(
        self, older: OrderedMap[T]
    ) -> Iterator[tuple[bytes, T | None, T | None]]:
        """Yield each key whose values differ, with the older and this one, in order."""
        before = older._unshared_with(self)
        after = self._unshared_with(older)
        keys = [key for key, value in after.items() if before.get(key) != value]
        keys += before.keys() - after.keys()
        for key in sorted(keys):
            yield key, before.get(key), after.get(key)

    def _by_chunk(
        self, changes: Mapping[bytes, T | None]
    ) -> Mapping[int, Mapping[bytes, T | None]]:
        """Return the changes by the index of their chunk."""
        starts = self._starts
        if min(changes) >= starts[-1]:  # A listing only appends, and needs no search.
            return {len(starts) - 1: changes}
        parts: dict[int, dict[bytes, T | None]] = defaultdict(dict)
        for key, value in changes.items():
            parts[bisect_right(starts, key) - 1][key] = value
        return parts

    def _unshared_with(self, other: OrderedMap[T]) -> dict[bytes, T]:
        shared = set(map(id, other._chunks))
        items: dict[bytes, T] = {}
        for chunk in self._chunks:
            if id(chunk) not in shared:
                items.update(chunk)
        return items


def _is_small(chunks: list[dict[bytes, T]], index: int) -> bool:
    """The first chunk has none to be merged into, so it is never too small."""
    return index > 0 and len(chunks[index]) * 8 < CHUNK_KEYS


def _is_large(chunk: dict[bytes, T]) -> bool:
    return len(chunk) > 2 * CHUNK_KEYS


def _is_uneven(chunks: list[dict[bytes, T]], index: int) -> bool:
    return _is_small(chunks, index) or _is_large(chunks[index])


def _rebalance(starts: list[bytes], chunks: list[dict[bytes, T]], index: int) -> None:
    """Merge or split a chunk. No dict is changed, because others may share it."""
    if _is_small(chunks, index):
        del starts[index]
        small = chunks.pop(index)
        index -= 1
        chunks[index] = chunks[index] | small
    if _is_large(chunk := chunks[index]):
        keys = sorted(chunk)
        parts = [keys[at : at + CHUNK_KEYS] for at in range(0, len(keys), CHUNK_KEYS)]
        starts[index + 1 : index + 1] = [part[0] for part in parts[1:]]
        chunks[index : index + 1] = [
            {key: chunk[key] for key in part} for part in parts
        ]
