"""Parked rows: deleted rows that stay in CURRENT, because there was no room to move them.

A parked row has a mark in PARKED, and a stub at its place in REPLACED. The stub is what
the value there would end with: its checksum, or nothing if values are not sealed.

Invariants:

1. A mark, its stub and its row are written and removed together (``writes.parking``).
2. ``ParkedView`` shows the rows as if they had been moved. The ledger describes that
   view, so hashes, snapshots and backups are the same whether or not rows are parked.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from revstore.interfaces.backend import Pair, Snapshot
from revstore.proto.varint import read_varint, varint
from revstore_member.state.mvcc.checks.findings import row_finding
from revstore_member.state.mvcc.tables import CURRENT, PARKED, REPLACED, user_key

STEP_ROWS = 512
STEP_BYTES = 1 << 20
"""Limits on the parked rows that one step of a read passes over, or returns."""


class Mark(NamedTuple):
    """The value of a row in PARKED."""

    revision: int
    """The main revision of the deletion."""
    row_bytes: int

    def encode(self) -> bytes:
        return varint(self.revision) + varint(self.row_bytes)

    @classmethod
    def decode(cls, value: bytes) -> Mark:
        revision, offset = read_varint(value, 0)
        return cls(revision, read_varint(value, offset)[0])


class ParkedView(Snapshot):
    """An engine's read view, with each parked row in REPLACED and not in CURRENT."""

    def __init__(self, engine: Snapshot, marks: Snapshot, stub_bytes: int) -> None:
        """``marks`` verifies ``engine``: an overlooked mark would bring a key back."""
        self.engine = engine
        self._marks = marks
        self._stub_bytes = stub_bytes

    def mark(self, key: bytes) -> Mark | None:
        """Return the mark of a key whose row is parked. Raises: StorageError."""
        value = self._marks.get(PARKED, key)
        return None if value is None else Mark.decode(value)

    def is_parked(self, key: bytes) -> bool:
        """Return whether a key's row in CURRENT is deleted. Raises: StorageError."""
        return self.mark(key) is not None

    def cut(self, lo: bytes, hi: bytes | None) -> bytes | None:
        """Return ``hi``, lowered so that a scan of CURRENT passes few parked rows.

        Raises: StorageError.
        """
        size = 0
        marks = self._read_marks(lo, hi, STEP_ROWS + 1)
        for count, (key, value) in enumerate(marks):
            if count == STEP_ROWS or size >= STEP_BYTES:
                return key
            size += Mark.decode(value).row_bytes
        return hi

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        if keyspace == PARKED or (keyspace == CURRENT and self.is_parked(key)):
            return None
        stored = self.engine.get(keyspace, key)
        if keyspace == REPLACED and stored is not None:
            return self._resolve(key, stored)
        return stored

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        return [self.get(keyspace, key) for key in keys]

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
        """See ``Snapshot.scan``."""
        if keyspace == PARKED:
            return iter(())
        # Parked rows do not count toward the limit.
        engine_limit = 0 if keyspace == CURRENT else limit
        chunks = self.engine.scan(
            keyspace, lo, hi, reverse=reverse, limit=engine_limit, chunk=chunk
        )
        if keyspace == CURRENT:
            return self._live_rows(chunks, limit)
        return self._replaced_rows(chunks) if keyspace == REPLACED else chunks

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        """See ``Snapshot.get_neighbors``, except that these may be parked in CURRENT.

        The nearest live rows can be millions of rows away.
        """
        if keyspace == PARKED:
            return None, None
        before, after = self.engine.get_neighbors(keyspace, key)
        if keyspace == REPLACED:
            before = before and (before[0], self._resolve(*before))
            after = after and (after[0], self._resolve(*after))
        return before, after

    def allow_cutoff(self) -> None:
        """See ``Snapshot.allow_cutoff``."""
        self.engine.allow_cutoff()

    def close(self) -> None:
        """See ``Snapshot.close``."""
        self.engine.close()

    def _read_marks(self, lo: bytes, hi: bytes | None, limit: int) -> Iterator[Pair]:
        return chain.from_iterable(self._marks.scan(PARKED, lo, hi, limit=limit))

    def _find_parked(self, keys: list[bytes]) -> Container[bytes]:
        """``keys`` are those of consecutive rows in CURRENT."""
        return dict(self._read_marks(min(keys), max(keys) + b"\0", len(keys)))

    def _live_rows(
        self, chunks: Iterator[list[Pair]], limit: int
    ) -> Iterator[list[Pair]]:
        count = 0
        for pairs in chunks:
            parked = self._find_parked([key for key, _ in pairs])
            live = [pair for pair in pairs if pair[0] not in parked]
            if limit and count + len(live) >= limit:
                yield live[: limit - count]
                return
            if live:
                yield live
            count += len(live)

    def _replaced_rows(self, chunks: Iterator[list[Pair]]) -> Iterator[list[Pair]]:
        """Split the chunks again, because stubs are small and their rows may not be."""
        for pairs in chunks:
            rows: list[Pair] = []
            size = 0
            for row_key, stored in pairs:
                if size >= STEP_BYTES:
                    yield rows
                    rows = []
                    size = 0
                value = self._resolve(row_key, stored)
                rows.append((row_key, value))
                size += len(value)
            yield rows

    def _resolve(self, row_key: bytes, stored: bytes) -> bytes:
        """Return a value of REPLACED, or the one that it stands for if it is a stub."""
        # No row is as short as a stub. Only damage can leave a key empty.
        if len(stored) != self._stub_bytes or not row_key:
            return stored
        row = self.engine.get(CURRENT, user_key(row_key))
        if row is None:
            raise row_finding(REPLACED, row_key, "the parked row is missing").error()
        return row[: len(row) - self._stub_bytes] + stored
