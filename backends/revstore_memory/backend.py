"""The memory backend: one immutable table per keyspace, replaced by each batch.

Invariants:

1. ``_tables`` is replaced as a whole and never modified, so a batch is atomic (B-01)
   and a read view is a single reference (B-05).
2. A closed backend or read view has no tables, which every method checks first.
"""

from __future__ import annotations

import weakref
from collections.abc import Generator, Iterator, Sequence

from revstore.errors import StorageError, UsageError
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    Pair,
    Snapshot,
    WriteBatch,
)
from revstore.interfaces.backend_tools import FORKED, check_batch, guard_forks
from revstore_memory.declarations import CAPABILITIES
from revstore_memory.table import Table

Tables = dict[str, Table]

CLOSED = "the memory backend or its snapshot is closed"


class MemorySnapshot(Snapshot):
    """The tables at one point in time."""

    def __init__(self, tables: Tables) -> None:
        self._tables: Tables | None = tables
        self._reason = CLOSED

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return self._table(keyspace).get(key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return list(map(self._table(keyspace).get, keys))

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        runs = self._table(keyspace).runs(lo, hi, reverse)
        return self._scan(runs, limit, chunk)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """Count the whole range, which is cheap."""
        return self._table(keyspace).count(lo, hi), None

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        return self._table(keyspace).keys(lo, hi, limit)

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        return self._table(keyspace).neighbors(key)

    def _scan(
        self, runs: Iterator[list[Pair]], limit: int, chunk: int
    ) -> Iterator[list[Pair]]:
        remaining = limit
        for run in runs:
            for start in range(0, len(run), chunk):
                if self._tables is None:
                    raise StorageError(self._reason)
                piece = run[start : start + chunk]
                if limit and len(piece) >= remaining:
                    yield piece[:remaining]
                    return
                remaining -= len(piece)
                yield piece
        if self._tables is None:
            raise StorageError(self._reason)

    def close(self) -> None:
        self._tables = None

    def invalidate(self, reason: str) -> None:
        """Close the read view because its backend is being closed."""
        if self._tables is not None:
            self._tables = None
            self._reason = reason

    def _table(self, keyspace: str) -> Table:
        if self._tables is None:
            raise StorageError(self._reason)
        table = self._tables.get(keyspace)
        if table is None:
            raise UsageError(f"keyspace {keyspace!r} was not declared at open time")
        return table


class MemoryBackend(Backend):
    """Sorted tables in memory."""

    capabilities = CAPABILITIES

    def __init__(self, keyspaces: Sequence[str]) -> None:
        self._tables: Tables | None = {name: Table([]) for name in keyspaces}
        self._reason = CLOSED
        self._snapshots: weakref.WeakSet[MemorySnapshot] = weakref.WeakSet()
        guard_forks(self)

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        tables = self._open_tables()
        check_batch(batch, durability, tables, self.capabilities)
        changed = {
            name: tables[name].with_changes(changes)
            for name, changes in batch.keyspaces.items()
        }
        self._tables = {**tables, **changed}

    def sync(self) -> None:
        self._open_tables()

    def snapshot(self) -> Snapshot:
        snapshot = MemorySnapshot(self._open_tables())
        self._snapshots.add(snapshot)
        return snapshot

    def stats(self) -> BackendStats:
        """Estimate the size by sampling every 64th chunk."""
        size = 0
        rows = 0
        for table in self._open_tables().values():
            count = sum(len(keys) for keys, _ in table.chunks)
            sample = table.chunks[::64]
            sampled = sum(len(keys) for keys, _ in sample)
            sampled_bytes = sum(
                sum(map(len, keys)) + sum(map(len, values)) for keys, values in sample
            )
            if sampled:
                size += sampled_bytes * count // sampled
            rows += count
        return BackendStats(
            size_bytes=size, size_in_use_bytes=size, engine={"rows": rows}
        )

    def compact(self) -> Generator[None, None, None]:
        self._open_tables()
        yield from ()

    def verify(self) -> list[str]:
        return [
            f"keyspace {name}: {problem}"
            for name, table in self._open_tables().items()
            for problem in table.verify()
        ]

    def close(self) -> None:
        self._invalidate(CLOSED)

    def after_fork_in_child(self) -> None:
        """Reject further use in a forked child (B-13)."""
        self._invalidate(FORKED)

    def _invalidate(self, reason: str) -> None:
        if self._tables is not None:
            self._tables = None
            self._reason = reason
        for snapshot in list(self._snapshots):
            snapshot.invalidate(reason)

    def _open_tables(self) -> Tables:
        if self._tables is None:
            raise StorageError(self._reason)
        return self._tables
