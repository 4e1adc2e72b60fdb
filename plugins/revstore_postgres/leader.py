"""The state of a leader during one term.

Invariants:

1. There is one write at a time. After an error, exactly the same batch is written
   again, so an attempt that takes effect late cannot change the log (C-22).
2. A read is confirmed only by a write that began after the read arrived. A query would
   not do: a database that has been replaced by its standby can still answer it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count, repeat
from typing import NamedTuple

from revstore.interfaces.consensus import MemberProgress
from revstore.interfaces.external_log import LogBatch
from revstore.types import Entry, EntryType
from revstore_postgres.batches import encode_batch

BATCH_ENTRIES_MAX = 2_048
BATCH_BYTES = 1 << 20
"""A batch exceeds this size by less than one entry."""
QUEUE_BYTES_MAX = 64 << 20
READS_MAX = 4_096


class Write(NamedTuple):
    """An append, or a confirmation of the term if there is no batch."""

    after: int
    batch: LogBatch | None
    entries: Sequence[Entry]
    reads: list[tuple[int, bytes]]
    """(member, context) for each read that this write confirms."""


class Leader:
    """Numbers proposals, cuts them into writes, and tracks the followers."""

    def __init__(
        self, term: int, last_index: int, last_term: int, timeout_ticks: int
    ) -> None:
        self.term = term
        self.last_index = last_index
        """The index of the last proposal."""
        self.transferring_to = 0
        self._reads: list[tuple[int, bytes]] = []
        """(member, context) for each read that waits for the next write."""
        self._timeout_ticks = timeout_ticks
        self._ticks = 0
        self._written = last_index, last_term
        self._written_at = 0
        self._transfer_at = 0
        self._queue: list[Entry] = []
        self._queue_bytes = 0
        self._write: Write | None = None
        self._followers: dict[int, tuple[int, int]] = {}
        """(tick of the last message, commit index) by member."""
        self.propose([b""])

    def tick(self) -> bool:
        """Advance the clock; return False if writes have been failing for too long."""
        self._ticks += 1
        oldest = self._ticks - self._timeout_ticks
        self._followers = {
            member: row for member, row in self._followers.items() if row[0] >= oldest
        }
        if self.transferring_to and self._transfer_at <= oldest:
            self.transferring_to = 0
            self._written_at = self._ticks - 1
        return bool(self.transferring_to) or self._written_at > oldest

    # ----- writes

    @property
    def is_full(self) -> bool:
        """True if proposals must wait for the database."""
        return self._queue_bytes >= QUEUE_BYTES_MAX

    def propose(
        self, data: Sequence[bytes], kind: EntryType = EntryType.NORMAL
    ) -> tuple[int, int]:
        """Queue entries, and return the term and index of the first."""
        first = self.last_index + 1
        self._queue += map(Entry, repeat(self.term), count(first), data, repeat(kind))
        self._queue_bytes += sum(map(len, data))
        self.last_index += len(data)
        return self.term, first

    def add_read(self, member: int, context: bytes) -> None:
        """Queue a read for the next write. Excess reads time out or are sent again."""
        if len(self._reads) < READS_MAX:
            self._reads.append((member, context))

    @property
    def is_drained(self) -> bool:
        """True if every proposal has been written."""
        return not self._queue and self._write is None

    @property
    def has_write(self) -> bool:
        """True if there are entries to append, reads to confirm, or a beat is due."""
        if not self.is_drained:
            return True
        # Any write would make the successor's claim fail.
        is_due = bool(self._reads) or self._written_at < self._ticks
        return is_due and not self.transferring_to

    def next_write(self) -> Write:
        """Return the write to attempt (invariants 1 and 2)."""
        if self._write is None:
            after, previous_term = self._written
            entries = self._take_entries()
            batch = encode_batch(entries, previous_term) if entries else None
            self._write = Write(after, batch, entries, [])
        if len(self._write.reads) < READS_MAX:
            self._write.reads.extend(self._reads)
            self._reads.clear()
        return self._write

    def _take_entries(self) -> list[Entry]:
        queue = self._queue
        taken, size = len(queue), self._queue_bytes
        if taken > BATCH_ENTRIES_MAX or size > BATCH_BYTES:
            taken = size = 0
            while taken < min(len(queue), BATCH_ENTRIES_MAX) and size < BATCH_BYTES:
                size += len(queue[taken].data)
                taken += 1
        self._queue = queue[taken:]
        self._queue_bytes -= size
        return queue[:taken]

    def on_written(self, write: Write) -> None:
        """Record that the current write is durable."""
        self._write = None
        self._written_at = self._ticks
        if write.batch is not None:
            self._written = write.batch.last_index, self.term

    # ----- followers

    def on_heartbeat(self, member: int, commit: int) -> None:
        """Record that a follower is alive."""
        self._followers[member] = self._ticks, commit

    def recipients(self, members: Iterable[int]) -> list[int]:
        """Return the followers that get new batches; at first, all ``members`` do."""
        if self._ticks >= self._timeout_ticks:
            return list(self._followers)
        return sorted({*self._followers, *members})

    def progress(self) -> tuple[MemberProgress, ...]:
        """Return the progress of the followers that are alive."""
        return tuple(
            MemberProgress(member, commit, commit + 1, "replicate", False, True)
            for member, (_, commit) in sorted(self._followers.items())
        )

    def begin_transfer(self, target: int) -> None:
        """Stop accepting proposals, for at most an election timeout."""
        self.transferring_to, self._transfer_at = target, self._ticks
