"""Reads one keyspace from an ``EngineView``, and decodes its rows.

Each read first assumes that it meets no shortened key, so that it can use the engine's
optional methods and spend little on each row. If it meets one, it starts again with
``KeyspaceReader.rows``, which handles them.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import groupby

from revstore.common.gil import pause_if_due
from revstore.errors import CorruptionError, StorageError
from revstore.interfaces._engine_chunks import Chunk, take_keys, take_rows
from revstore.interfaces._engine_keys import Bounds, KeyLayout
from revstore.interfaces._engine_view import MANY_KEYS_MAX, EngineView
from revstore.interfaces.backend import Pair


class KeyspaceReader:
    """Has no state of its own. Call it on the view's thread; no cursor outlives a call."""

    def __init__(self, name: str, layout: KeyLayout) -> None:
        self._name = name
        self._layout = layout
        self._prefix = layout.prefix
        self._head_bytes = layout.head_bytes

    def get(self, view: EngineView, key: bytes) -> bytes | None:
        """Return a key's value, or None."""
        key = self._prefix + key
        if len(key) <= self._head_bytes:
            value = view.get(self._name, key)
            return None if value is None else b"" + value
        value = view.get(self._name, self._layout.shorten(key))
        return None if value is None else self._layout.unpack_value(key, value)

    def get_many(self, view: EngineView, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or None."""
        prefix = self._prefix
        if len(prefix) + max(map(len, keys), default=0) > self._head_bytes:
            return [self.get(view, key) for key in keys]
        full_keys = [prefix + key for key in keys]
        values: list[bytes | None] = []
        for start in range(0, len(keys), MANY_KEYS_MAX):
            end = min(start + MANY_KEYS_MAX, len(keys))
            found = view.get_many(self._name, full_keys[start:end])
            try:
                values += [None if value is None else b"" + value for value in found]
            finally:
                _close(found)
            if len(values) != end:
                raise _misread("get_many() did not return one value for each key")
        return values

    def first_rows(
        self, view: EngineView, lo: bytes, hi: bytes | None, reverse: bool, limit: int
    ) -> Chunk:
        """Return up to ``limit`` rows, or fewer if they fill a chunk."""
        if hi is not None and lo >= hi:
            return [], False
        start, end = self._layout.bounds(lo, hi)
        bound = start if reverse else end
        prefix_bytes = len(self._prefix)
        if self._layout.is_exact(start, end):
            rows = view.iterate_limited(self._name, start, end, reverse, limit)
            try:
                chunk = take_rows(
                    rows, bound, reverse, limit, prefix_bytes, self._head_bytes
                )
            finally:
                _close(rows)
            if chunk is not None:
                if pairs := chunk[0]:
                    _check_within("iterate()", pairs[0][0], pairs[-1][0], lo, hi)
                return chunk
        with closing(self.rows(view, start, end, reverse)) as unpacked:
            chunk = take_rows(
                unpacked, bound, reverse, limit, prefix_bytes, sys.maxsize
            )
        assert chunk is not None
        return chunk

    def neighbors(
        self, view: EngineView, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        """See ``Snapshot.get_neighbors``."""
        before, _ = self.first_rows(view, b"", key, True, 1)
        after, _ = self.first_rows(view, key, None, False, 1)
        return before[0] if before else None, after[0] if after else None

    def offered_keys(
        self, view: EngineView, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes] | None:
        """Return a range's first keys, or None if the rows have to be read for that."""
        if hi is not None and lo >= hi:
            return []
        start, end = self._layout.bounds(lo, hi)
        if not self._layout.is_exact(start, end):
            return None
        if (found := view.iterate_keys(self._name, start, end, limit)) is None:
            return None
        try:
            keys = take_keys(found, end, limit, len(self._prefix), self._head_bytes)
        finally:
            _close(found)
        if keys:
            _check_within("iterate_keys()", keys[0], keys[-1], lo, hi)
        return keys

    def offered_count(
        self, view: EngineView, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None] | None:
        """See ``Snapshot.count_some``; return None if the rows have to be read for that."""
        if hi is not None and lo >= hi:
            return 0, None
        start, end = self._layout.bounds(lo, hi)
        if not self._layout.is_exact(start, end):
            return None
        if (counted := view.count_some(self._name, start, end, limit)) is None:
            if (keys := self.offered_keys(view, lo, hi, limit)) is None:
                return None
            return len(keys), keys[-1] + b"\0" if len(keys) == limit else None
        count, resume = counted
        if resume is None or (end is not None and b"" + resume >= end):
            return count, None
        if (resume := b"" + resume) <= start:
            raise _misread(
                "count_some() returned a key to resume from that is not above lo"
            )
        if not self._layout.is_exact(resume, end):
            return None
        return count, resume[len(self._prefix) :]

    def stored_keys(self, view: EngineView, ranges: list[Bounds]) -> list[bytes]:
        """Return each stored key in some ranges once, even if they overlap."""
        keys = []
        covered = b""
        for lo, hi in sorted(ranges, key=lambda bounds: bounds[0]):
            if hi is None or max(lo, covered) < hi:
                start, end = self._layout.bounds(max(lo, covered), hi)
                with closing(self.rows(view, start, end, False)) as rows:
                    for key, _ in rows:
                        keys.append(self._layout.shorten(key))
                        pause_if_due()
            if hi is None:
                break
            covered = max(covered, hi)
        return keys

    def rows(
        self, view: EngineView, lo: bytes, hi: bytes | None, reverse: bool
    ) -> Generator[Pair, None, None]:
        """Yield a range of full keys with their values; closing this frees the cursor."""
        layout = self._layout
        size = self._head_bytes

        def head_if_long(row: Pair) -> bytes | None:
            return row[0][:size] if len(row[0]) > size else None

        def is_wanted(key: bytes) -> bool:
            return lo <= key and (hi is None or key < hi)

        stored = view.iterate(self._name, *layout.covering(lo, hi), reverse)
        try:
            for head, group in groupby(_copied(stored), head_if_long):
                if head is None:
                    yield from (row for row in group if is_wanted(row[0]))
                    continue
                # Keep only the keys, since a group's values may not fit in memory.
                keys = (layout.unpack_key(head, value) for _, value in group)
                for key in sorted(filter(is_wanted, keys), reverse=reverse):
                    if (value := view.get(self._name, layout.shorten(key))) is None:
                        raise CorruptionError(f"a long key in {self._name} is damaged")
                    yield key, layout.unpack_value(key, value)
        finally:
            _close(stored)


def _copied(rows: Iterable[Pair]) -> Iterator[Pair]:
    return ((b"" + key, b"" + value) for key, value in rows)


def _close(items: object) -> None:
    if hasattr(items, "close"):
        items.close()


def _check_within(
    method: str, first: bytes, last: bytes, lo: bytes, hi: bytes | None
) -> None:
    # Resuming from a key outside the range could repeat a chunk forever.
    for key in (first, last):
        if key < lo or (hi is not None and key >= hi):
            problem = f"returned the key {key[:40]!r}, which is outside lo <= key < hi"
            raise _misread(f"{method} {problem}")


def _misread(problem: str) -> StorageError:
    return StorageError(f"{problem}; the backend has a bug, or its files are damaged")
