"""The read views of a file whose readahead is off; see ``readahead``."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice, takewhile
from typing import TypeVar

import lmdb

from revstore.interfaces.backend import PLACE, Pair
from revstore_lmdb.padding import pad, pad_range
from revstore_lmdb.pages import Tree
from revstore_lmdb.prefetch import WHOLE_VALUE, Prefetcher
from revstore_lmdb.snapshot import LmdbSnapshot

T = TypeVar("T")

LOOKUP_KEYS = 256
"""The number of keys whose pages ``get_many`` requests at a time."""


class PrefetchingSnapshot(LmdbSnapshot):
    """Requests the pages of each read first.

    It has no state of its own, so that an open ``LmdbSnapshot`` can become one.
    """

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        self._space(keyspace)
        tree = self._shape(keyspace)
        # Only a large value has more than one page to request.
        if tree and tree.overflow_pages > tree.entries:
            self._prefetch_keys(keyspace, [key])
        return super().get(keyspace, key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        self._space(keyspace)
        values = []
        for start in range(0, len(keys), LOOKUP_KEYS):
            part = keys[start : start + LOOKUP_KEYS]
            self._prefetch_keys(keyspace, part)
            values += super().get_many(keyspace, part)
        return values

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """See ``Snapshot.count_some``; does not read past the end of the range."""
        # LMDB knows the size of a whole keyspace.
        if lo <= b"\0" and hi is None:
            return super().count_some(keyspace, lo, hi, limit)
        keys = self.scan_keys(keyspace, lo, hi, limit)
        return len(keys), keys[-1] + b"\0" if keys and len(keys) == limit else None

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        """See ``Snapshot.scan_keys``."""
        bounds = pad_range(self._space(keyspace).padding, lo, hi)
        # LMDB looks at the first page of each large value; the kernel does not.
        if lo and self._has_large_values(keyspace):
            self._prefetch(keyspace, *bounds, limit, value_pages=0)
            # Only a run of several rows has the order of its leaves checked.
            keys = super().lend_rows(keyspace, [lo], hi, limit + 1, _copy_keys)
            if keys is not None:
                inside = [key for key in keys if lo <= key and (hi is None or key < hi)]
                return inside[:limit]
        self._prefetch(keyspace, *bounds, limit, value_pages=1)
        return super().scan_keys(keyspace, lo, hi, limit)

    def lend_rows(
        self,
        keyspace: str,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        use: Callable[[memoryview, list[bytes]], T],
    ) -> T | None:
        """See ``Snapshot.lend_rows``. Declines a long run that may have large values.

        A count does not read the values and a list does, but only ``use`` knows which
        this is. The caller then turns to ``scan_keys`` or ``scan``.
        """
        padding = self._space(keyspace).padding
        if limit == 1:
            self._prefetch_keys(keyspace, starts)
            return super().lend_rows(keyspace, starts, hi, limit, use)
        if self._has_large_values(keyspace) and self._prefetcher():
            return None
        for start in starts:
            self._prefetch(keyspace, *pad_range(padding, start, hi), limit)
        return super().lend_rows(keyspace, starts, hi, limit, use)

    def lend_trees(
        self, keyspaces: Sequence[str], use: Callable[[memoryview, list[object]], T]
    ) -> T | None:
        """Decline, because ``use`` would fault its pages in one by one."""
        return None if self._prefetcher() else super().lend_trees(keyspaces, use)

    def _take(
        self,
        rows: Iterator[Pair],
        wanted: int,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
    ) -> list[Pair]:
        """Stop at the end of the range, since each further page would be a miss."""
        self._prefetch(keyspace, lo, hi, wanted, reverse=reverse)
        block = islice(rows, wanted)
        if reverse:
            return list(takewhile(lambda row: row[0] >= lo, block))
        if hi is not None:
            return list(takewhile(lambda row: row[0] < hi, block))
        return list(block)

    def _prefetch(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        rows: int,
        *,
        reverse: bool = False,
        value_pages: int = WHOLE_VALUE,
    ) -> None:
        with self.lock:
            if (tree := self._shape(keyspace)) and (fetcher := self._prefetcher()):
                fetcher.fetch_range(
                    tree, lo, hi, rows, reverse=reverse, value_pages=value_pages
                )

    def _prefetch_keys(self, keyspace: str, keys: Sequence[bytes]) -> None:
        padding = self._space(keyspace).padding
        with self.lock:
            if (tree := self._shape(keyspace)) and (fetcher := self._prefetcher()):
                fetcher.fetch_keys(tree, [pad(padding, key) for key in keys])

    def _prefetcher(self) -> Prefetcher | None:
        return self._mapped.prefetcher() if self._mapped else None

    def _has_large_values(self, keyspace: str) -> bool:
        tree = self._shape(keyspace)
        return tree is not None and tree.overflow_pages > tree.leaf_pages

    def _shape(self, keyspace: str) -> Tree | None:
        """Return the record of a keyspace's rows. The read itself reports a failure."""
        rows = self._rows[keyspace]
        check = self._checks.get(rows)
        if check is None:
            with self.lock, suppress(lmdb.Error):
                check = self._check(keyspace, rows)
        return check.tree if check else None


def _copy_keys(data: memoryview, runs: list[bytes]) -> list[bytes]:
    places = PLACE.iter_unpack(runs[0])
    return [bytes(data[offset : offset + size]) for offset, size, _, _ in places]
