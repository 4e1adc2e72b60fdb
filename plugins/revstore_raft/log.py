"""The Raft log (paper, section 5.3): stored entries plus an unstable tail.

Invariants:

1. applied <= applying <= committed <= last. The first three never decrease.
2. Committed entries are never replaced. An attempt to do so means there is a bug or
   the disk has lost durable data, and raises InvariantViolation.
3. If storage and ``unstable`` both have an entry at an index, the unstable one wins.
4. Committed entries are handed out to be applied exactly once, in order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import LogReader, Snapshot
from revstore.types import Entry, EntryType
from revstore_raft.config import NO_LIMIT, RECENT_ENTRIES_MAX
from revstore_raft.sizes import limit_size


@dataclass(slots=True, init=False, eq=False)
class RaftLog:
    """One member's log."""

    storage: LogReader
    unstable: Unstable
    last_index: int
    """Index of the last entry, durable or not."""
    committed: int
    applying: int
    """Highest index handed out to be applied."""
    applied: int
    applying_bytes: int
    applying_bytes_max: int
    applying_paused: bool
    _recent: list[Entry]
    """Cache of durable but unapplied entries, to avoid reading them from the WAL."""
    _recent_first: int

    def __init__(self, storage: LogReader, applying_bytes_max: int = NO_LIMIT) -> None:
        self.storage = storage
        self.committed = self.applying = self.applied = storage.first_index() - 1
        self.last_index = max(storage.last_index(), self.committed)
        self.unstable = Unstable(self.last_index + 1, self.last_index + 1)
        self.applying_bytes_max = applying_bytes_max
        self.applying_bytes = 0
        self.applying_paused = False
        self._recent = []
        self._recent_first = 0

    # ---- reading ----

    def first_index(self) -> int:
        snapshot = self.unstable.snapshot
        if snapshot is not None:
            return snapshot.meta.index + 1
        return self.storage.first_index()

    def term(self, index: int) -> int | None:
        """Return an entry's term, or None if it was compacted or does not exist."""
        unstable = self.unstable
        position = index - unstable.offset
        if 0 <= position < len(unstable.entries):
            return unstable.entries[position].term
        if index > self.last_index:
            return None
        snapshot = unstable.snapshot
        if snapshot is not None:
            return snapshot.meta.term if snapshot.meta.index == index else None
        if self._recent:
            position = index - self._recent_first
            if 0 <= position < len(self._recent):
                return self._recent[position].term
        first = self.storage.first_index()
        if index + 1 < first:
            return None
        # Index 0 has term 0, so that the first append matches.
        if index == 0:
            return 0
        return self.storage.term(index)

    def last_term(self) -> int:
        term = self.term(self.last_index)
        if term is None:
            raise InvariantViolation(f"the last entry, {self.last_index}, has no term")
        return term

    def matches(self, term: int, index: int) -> bool:
        return self.term(index) == term

    def up_to_date(self, term: int, index: int) -> bool:
        """Return True if a log ending at (term, index) is at least as up to date.

        Paper, section 5.4.1: the later term wins, then the longer log.
        """
        return (term, index) >= (self.last_term(), self.last_index)

    def conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Find the last entry at or before ``index`` whose term is at most ``term``.

        Returns its index and term, which lets the leader and follower skip entries that
        cannot match. A compacted entry might match, and is returned with term 0.
        """
        while index > 0:
            entry_term = self.term(index)
            if entry_term is None:
                return index, 0
            if entry_term <= term:
                return index, entry_term
            index -= 1
        return 0, 0

    def entries(self, lo: int, bytes_max: int) -> Sequence[Entry] | None:
        """Like ``slice``, up to the end of the log."""
        if lo > self.last_index:
            return ()
        return self.slice(lo, self.last_index + 1, bytes_max)

    def slice(
        self, lo: int, hi: int, bytes_max: int = NO_LIMIT
    ) -> Sequence[Entry] | None:
        """Return a non-empty prefix of [lo, hi), or None if ``lo`` was compacted."""
        if hi > self.last_index + 1:
            raise InvariantViolation(f"slice end {hi} is past entry {self.last_index}")
        offset = self.unstable.offset
        if lo >= offset:
            return limit_size(self.unstable.slice(lo, hi), bytes_max)
        if self._recent and self._recent_first <= lo and hi <= offset:
            start = self._recent_first
            return limit_size(self._recent[lo - start : hi - start], bytes_max)
        if lo < self.first_index():
            return None
        stored_end = min(hi, offset)
        recent_first = self._recent_first if self._recent else stored_end
        entries: list[Entry] = []
        if lo < min(stored_end, recent_first):
            upper = min(stored_end, recent_first)
            read_bytes_max = 0 if bytes_max >= NO_LIMIT else bytes_max
            entries = self.storage.read(lo, upper, read_bytes_max)
            if len(entries) < upper - lo:
                return limit_size(entries, bytes_max)
        if recent_first < stored_end:
            start = max(lo, recent_first) - recent_first
            entries += self._recent[start : stored_end - recent_first]
        if hi > offset:
            entries += self.unstable.slice(max(lo, offset), hi)
        return limit_size(entries, bytes_max)

    # ---- appending ----

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, truncating the log at the first one's index."""
        first = entries[0].index
        if first <= self.committed:
            raise InvariantViolation(
                f"entry {first} is already committed (commit index {self.committed})"
            )
        self.unstable.replace_from(entries)
        self.last_index = entries[-1].index
        if self._recent:
            del self._recent[max(first - self._recent_first, 0) :]

    def maybe_append(
        self, term: int, index: int, entries: Sequence[Entry], committed: int
    ) -> int | None:
        """Append entries that a leader sent after (term, index).

        Returns the last new index, or None if the log does not contain (term, index).
        Matching entries are kept, because a delayed message must not truncate entries
        that a newer one has added (paper, figure 2, AppendEntries, step 3).
        """
        # Appending after a different entry would give two logs the same last entry but
        # different histories, and votes compare only last entries (paper, section 5.3).
        if not self.matches(term, index):
            return None
        last_new = index + len(entries)
        conflict = self._find_conflict(entries)
        if conflict:
            matching_count = conflict - (index + 1)
            self.append(entries[matching_count:])
        # Entries after ``last_new`` may differ from the leader's, and must not be
        # committed.
        self.commit_to(min(committed, last_new))
        return last_new

    def _find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the index of the first missing or conflicting entry, or 0."""
        # The usual case: all entries are new.
        if entries and entries[0].index > self.last_index:
            return entries[0].index
        for entry in entries:
            if self.term(entry.index) != entry.term:
                return entry.index
        return 0

    def commit_to(self, index: int) -> None:
        # A delayed message can contain an older commit index.
        if index <= self.committed:
            return
        if index > self.last_index:
            raise InvariantViolation(
                f"commit index {index} is beyond the last entry, {self.last_index}: "
                "the log was truncated, corrupted or lost"
            )
        self.committed = index

    def maybe_commit(self, term: int, index: int) -> bool:
        """Commit up to ``index`` if that entry is from ``term``; return True if so.

        An entry from an older term is not safe even on a quorum: a candidate that lacks
        it, but whose log ends in a later term, can still win and overwrite it. Once a
        quorum has an entry from the leader's term, no such candidate can win, so that
        commits the older entries too (paper, section 5.4.2 and figure 8).
        """
        if index <= self.committed or term == 0 or self.term(index) != term:
            return False
        self.committed = index
        return True

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the log with a snapshot."""
        self.committed = snapshot.meta.index
        self.last_index = snapshot.meta.index
        self.unstable.restore(snapshot)
        self._recent.clear()

    # ---- storage ----

    def stable_to(self, term: int, index: int) -> None:
        """Mark entries up to (term, index) as durable."""
        durable = self.unstable.stable_to(term, index)
        if not durable:
            return
        # Entries that are already being applied need not be cached.
        skip = self.applying + 1 - durable[0].index
        if skip > 0:
            durable = durable[skip:]
        if not durable:
            return
        recent = self._recent
        if recent and self._recent_first + len(recent) != durable[0].index:
            recent.clear()
        if len(recent) + len(durable) > RECENT_ENTRIES_MAX:
            recent.clear()
            durable = durable[-RECENT_ENTRIES_MAX:]
        if not recent:
            self._recent_first = durable[0].index
        # The cache must stay contiguous, so append to its end.
        recent.extend(durable)

    # ---- applying ----

    def last_applicable(self, allow_unstable: bool) -> int:
        """Return the last index that may be applied."""
        if allow_unstable:
            return self.committed
        # A quorum can commit an entry before our own copy is durable. If we applied it,
        # a crash could leave the state machine ahead of the log.
        return min(self.committed, self.unstable.offset - 1)

    def has_next_committed(self, allow_unstable: bool) -> bool:
        if self.applying_paused or self.unstable.snapshot is not None:
            # The snapshot must be installed before the entries after it are applied.
            return False
        return self.applying < self.last_applicable(allow_unstable)

    def next_committed(self, allow_unstable: bool) -> tuple[Entry, ...]:
        """Return the entries to apply next; see ``accept_applying``."""
        if self.applying >= self.committed or self.applying_paused:
            return ()
        upper = self.last_applicable(allow_unstable)
        if self.applying >= upper or self.unstable.snapshot is not None:
            return ()
        available_bytes = self.applying_bytes_max
        if available_bytes < NO_LIMIT:
            available_bytes -= self.applying_bytes
        entries = self.slice(self.applying + 1, upper + 1, available_bytes)
        if entries is None:
            raise InvariantViolation(
                f"entry {self.applying + 1} was compacted before it was applied"
            )
        return tuple(entries)

    def accept_applying(self, index: int, size: int, allow_unstable: bool) -> None:
        """Mark entries up to ``index``, totaling ``size`` bytes, as being applied."""
        self.applying = index
        self.applying_bytes += size
        # Any remaining entries did not fit, so pause until some have been applied.
        self.applying_paused = (
            self.applying_bytes >= self.applying_bytes_max
            or index < self.last_applicable(allow_unstable)
        )
        if self._recent and index >= self._recent_first:
            del self._recent[: index + 1 - self._recent_first]
            self._recent_first = index + 1

    def applied_to(self, index: int, size: int) -> None:
        if not self.applied <= index <= self.committed:
            raise InvariantViolation(
                f"applied {index} after {self.applied}, committed {self.committed}"
            )
        self.applied = index
        if index > self.applying:
            self.applying = index
        remaining = self.applying_bytes - size
        self.applying_bytes = remaining if remaining > 0 else 0
        self.applying_paused = remaining >= self.applying_bytes_max

    def has_unapplied_change(self, page_bytes: int) -> bool:
        """Return True if a committed membership change has not been applied yet."""
        lo = self.applied + 1
        while lo <= self.committed:
            page = self.slice(lo, self.committed + 1, page_bytes)
            if not page:
                # Compacted changes are covered by an installed snapshot.
                return False
            if any(entry.type is not EntryType.NORMAL for entry in page):
                return True
            lo = page[-1].index + 1
        return False


@dataclass(slots=True)
class Unstable:
    """The tail of the log that is not durable yet."""

    offset: int
    """Index of ``entries[0]``. Earlier entries are in storage."""
    in_progress: int
    """Entries from ``offset`` up to, but excluding, this index are being written."""
    entries: list[Entry] = field(default_factory=list)
    snapshot: Snapshot | None = None
    """A received snapshot awaiting installation. It ends just before ``offset``."""
    snapshot_in_progress: bool = False

    def next_entries(self) -> tuple[Entry, ...]:
        """Return the entries that are not being written yet."""
        start = self.in_progress - self.offset
        return tuple(self.entries[start:]) if start < len(self.entries) else ()

    def next_snapshot(self) -> Snapshot | None:
        """Return the snapshot unless it is already being written."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept(self) -> None:
        """Mark everything as being written."""
        if self.entries:
            self.in_progress = self.offset + len(self.entries)
        if self.snapshot is not None:
            self.snapshot_in_progress = True

    def stable_to(self, term: int, index: int) -> list[Entry]:
        """Mark entries up to (term, index) as durable and return them."""
        position = index - self.offset
        if not 0 <= position < len(self.entries):
            return []
        # Ignore the report if the entry was replaced while it was being written.
        if self.entries[position].term != term:
            return []
        durable = self.entries[: position + 1]
        del self.entries[: position + 1]
        self.offset = index + 1
        self.in_progress = max(self.in_progress, self.offset)
        return durable

    def stable_snapshot_to(self, index: int) -> None:
        """Drop the snapshot at ``index`` now that it is installed."""
        if self.snapshot is not None and self.snapshot.meta.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        self.offset = self.in_progress = snapshot.meta.index + 1
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def replace_from(self, entries: Sequence[Entry]) -> None:
        """Append entries, truncating the log at the first one's index."""
        first = entries[0].index
        # All unstable entries are replaced, and possibly some in storage.
        if first <= self.offset:
            self.entries = list(entries)
            self.offset = self.in_progress = first
            return
        position = first - self.offset
        if position > len(self.entries):
            raise InvariantViolation(f"entry {first} leaves a gap in the log")
        if position < len(self.entries):
            del self.entries[position:]
            # The new entries must be written, even if the replaced ones already were.
            self.in_progress = min(self.in_progress, first)
        self.entries.extend(entries)

    def slice(self, lo: int, hi: int) -> list[Entry]:
        """Return entries lo <= index < hi, all of which must be unstable."""
        return self.entries[lo - self.offset : hi - self.offset]
