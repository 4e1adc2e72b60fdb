"""Keeps part of a member's volumes free, so that a full store can still be compacted.

``budget`` has the arithmetic; this module gathers its facts, and keeps them current.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from math import inf

from msgspec.structs import replace

from revstore.interfaces.backend import BackendStats
from revstore.interfaces.wal import Wal
from revstore_member.replica.member_state import ApplyProgress, MemberSummary
from revstore_member.replica.space.budget import FLUSH_GROWTH, Budget
from revstore_member.replica.space.volumes import Usage, Volumes
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.state.mvcc.store import Store

SHORT_BYTES = 64 << 20
"""With room for fewer writes than this, a member frees what it can (``relief``)."""
ROWS_PER_CHANGE = 4
"""The most rows that a change adds to the backend."""


class Reserve:
    """Turns the volumes' free space into room for writes."""

    def __init__(
        self,
        *,
        volumes: Volumes | None,
        store: Store,
        wal: Wal,
        log_appender: LogAppender,
        progress: ApplyProgress,
        members: MemberSummary,
        row_growth_bytes: int = 0,
    ) -> None:
        """Without ``volumes``, everything fits."""
        self.row_growth_bytes = row_growth_bytes
        """What layer plugins add to each row. It can be more than the row itself."""
        self._volumes = volumes
        self._store = store
        self._wal = wal
        self._log_appender = log_appender
        self._progress = progress
        self._members = members
        self._log_ends: deque[tuple[int, int]] = deque()
        """Unapplied indexes at which the log has ended, with ``LogAppender.bytes``."""
        self.budget = Budget(
            usage=Usage(), engine=store.backend.capabilities, stats=BackendStats(0, 0)
        )
        """As of the last measurement."""
        self.room_bytes = inf
        """The bytes of writes, unflushed ones included, that leave the reserve."""
        self.is_short = False
        self.is_below_data = False
        """True if the room is less than the data, which small puts can all displace."""

    def measure(self, stats: BackendStats) -> None:
        """Update the room, given the backend's sizes."""
        if self._volumes is None:
            return
        log = self._wal.stats()
        self.budget = replace(
            self.measure_budget(),
            stats=stats,
            segment_bytes=log.segment_bytes,
            log_spare_bytes=log.spare_bytes,
            unflushed_bytes=self._store.flushes.unflushed_bytes(),
            unapplied_bytes=self._estimate_unapplied(),
            just_freed_bytes=self._store.flushes.last_displaced_bytes,
            has_peers=len(self._members.member_ids) > 1,
        )
        self.room_bytes = self.budget.room_bytes()
        self.is_short = self.room_bytes < SHORT_BYTES
        self.is_below_data = self.room_bytes < stats.size_in_use_bytes

    def tick(self) -> None:
        """Notice what the log and other programs have taken or freed."""
        # A running flush would count twice, on the disk and as unflushed.
        if self._store.layers.flushing is None:
            self.measure(self.budget.stats)

    def measure_budget(self) -> Budget:
        """Return the last budget with the free space as it is now. Thread-safe."""
        if self._volumes is None:
            return self.budget
        usage = self._volumes.measure()
        if not self._wal.capabilities.persistent:
            usage = replace(usage, log_free_bytes=inf)
        return replace(self.budget, usage=usage)

    def measure_room_for_moves(self) -> float:
        """Return the bytes of rows that a flush may copy in the backend. Thread-safe."""
        if self._volumes is None:
            return inf
        # Free pages do not count, because a backup may be holding them.
        in_use = self._store.size_in_use_bytes
        budget = replace(self.measure_budget(), stats=BackendStats(in_use, in_use))
        return budget.backend_room_bytes()

    def fits_copy(self, size_bytes: int) -> bool:
        """Return whether the member can write a copy of this size, and go on working."""
        return self.measure_budget().fits_copy(size_bytes)

    def displaced_bytes(self) -> int:
        """Return the room that the copies of overwritten rows will take from writes."""
        if not self.is_below_data:
            return 0
        return self._as_writes(self._store.flushes.displaced_bytes())

    def bytes_displaced_by(self, value_sizes: Mapping[bytes, int]) -> int:
        """Like ``displaced_bytes``, for puts that are to come. Raises: StorageError."""
        return self._as_writes(self._store.flushes.bytes_displaced_by(value_sizes))

    def _as_writes(self, size: int) -> int:
        # Only an engine with a log of its own writes a copy twice.
        return size if self.budget.engine.defers_deletes else size // FLUSH_GROWTH

    def fits_flush(self) -> bool:
        """Return whether the backend's volume has room for the unflushed writes."""
        unflushed = self._store.flushes.unflushed_bytes() + self.displaced_bytes()
        active = self._store.layers.active
        unflushed += active.deletion_overhead_bytes()
        unflushed += ROWS_PER_CHANGE * len(active.events) * self.row_growth_bytes
        return replace(self.measure_budget(), unflushed_bytes=unflushed).fits_flush()

    def _estimate_unapplied(self) -> int:
        """Return a lower bound: what was logged after a still unapplied entry."""
        ends = self._log_ends
        logged = self._log_appender.bytes
        last_index = self._wal.last_index()
        while ends and ends[-1][0] > last_index:
            ends.pop()  # A new leader has replaced these entries.
        if not ends or ends[-1][1] < logged:
            ends.append((last_index, logged))
        while ends and ends[0][0] <= self._progress.applied:
            ends.popleft()
        return logged - ends[0][1] if ends else 0
