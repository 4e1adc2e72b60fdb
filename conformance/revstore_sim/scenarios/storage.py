"""An in-memory log."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.errors import InvariantViolation
from revstore.types import Entry, SnapshotMeta
from revstore_sim.scenarios.script import CommandError


class StubStorage:
    """Holds the entries after the compaction point, and the term at that point."""

    def __init__(self) -> None:
        self._base = Entry(0, 0)
        self.entries: list[Entry] = []

    def first_index(self) -> int:
        return self._base.index + 1

    def last_index(self) -> int:
        return self._base.index + len(self.entries)

    def term(self, index: int) -> int | None:
        if index == self._base.index:
            return self._base.term
        position = index - self._base.index - 1
        if 0 <= position < len(self.entries):
            return self.entries[position].term
        return None

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        """See ``LogReader``; ``bytes_max`` is ignored."""
        if not self.first_index() <= lo <= hi <= self.last_index() + 1:
            raise InvariantViolation(f"read [{lo}, {hi}) is outside the log")
        return self.entries[lo - self.first_index() : hi - self.first_index()]

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries, replacing those at the same and later indexes."""
        entries = [e for e in entries if e.index >= self.first_index()]
        if not entries:
            return
        position = entries[0].index - self.first_index()
        if position > len(self.entries):
            raise InvariantViolation(f"entry {entries[0].index} leaves a gap")
        self.entries[position:] = entries

    def apply_snapshot(self, meta: SnapshotMeta) -> None:
        """Discard the log and continue from a snapshot."""
        self._base = Entry(meta.term, meta.index)
        self.entries = []

    def compact(self, index: int) -> None:
        """Remove entries up to ``index``. The error messages match etcd's."""
        if index <= self._base.index:
            raise CommandError("requested index is unavailable due to compaction")
        term = self.term(index)
        if term is None:
            raise InvariantViolation(
                f"compact {index} is out of bound lastindex({self.last_index()})"
            )
        self.entries = self.entries[index - self._base.index :]
        self._base = Entry(term, index)
