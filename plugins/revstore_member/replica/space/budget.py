"""Computes what fits on a member's volumes; see docs/design/space.md.

The reserve on the backend's volume depends on how the engine frees space:

    engine                         reserve                     free pages are room
    -----------------------------  --------------------------  -------------------
    overwrites in place            its data, up to 32 MiB      yes
    the same, copied on write      its data, up to 128 MiB     no
    merges its files               3 x its data, up to 1 GiB   no

The log keeps a quarter of a segment. In a cluster, each volume also keeps room for the
writes that other members accept before they learn of the alarm.
"""

from __future__ import annotations

from math import inf

import msgspec
from msgspec.structs import replace

from revstore.common.disk_space import room_for_copy
from revstore.interfaces.backend import BackendCapabilities, BackendStats
from revstore_member.replica.space.volumes import Usage

FULL_BYTES = 1 << 20
"""With less free space than this, a volume counts as full."""
RESERVE_BYTES_MAX = 32 << 20
"""The reserve is never larger than the data, so a small store works on a small disk."""
COPY_RESERVE_BYTES_MAX = 128 << 20
"""With copy-on-write, a compaction takes space, and only a fresh copy frees any."""
MERGE_RESERVE_BYTES_MAX = 1 << 30
"""An engine that defers deletes frees nothing until it has copied some of its files."""
MERGE_GROWTH = 3
"""Its reserve has room for the copy, for the writes beside it, and for the log."""
IN_FLIGHT_BYTES_MAX = 32 << 20
IN_FLIGHT_SHARE = 1 / 8
"""Of a volume's capacity."""
LOG_RESERVE_SHARE = 1 / 4
"""Of a segment, for deletions, compactions, votes and the alarm itself."""
MARGIN_BYTES_MAX = 16 << 20
MARGIN_SHARE = 1 / 8
"""Of the data, so that deleting part of any store is enough."""
REUSABLE_SHARE = 0.75
"""Not all free pages can be used: a large value needs adjacent ones."""
FLUSH_GROWTH = 2
"""A row takes up to this many times its size in half-empty pages."""
REFILL_GROWTH = 1.5
"""The same for the rows of a snapshot, which arrive in order."""


class Budget(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that decide what fits, as of one measurement."""

    usage: Usage
    engine: BackendCapabilities
    stats: BackendStats
    segment_bytes: int = 0
    """The step by which the log grows; 0 if it grows with each entry."""
    log_spare_bytes: int = 0
    """The entries that fit in the log's files without another step."""
    unflushed_bytes: int = 0
    """Writes that are applied, but not in the backend."""
    unapplied_bytes: int = 0
    """Writes that are in the log, but not applied."""
    just_freed_bytes: int = 0
    """Pages that the last flush has freed. LMDB keeps them until after the next one."""
    has_peers: bool = False

    def room_bytes(self) -> float:
        """Return the bytes of writes, unflushed ones included, that leave the reserve."""
        log_reserve = LOG_RESERVE_SHARE * self.segment_bytes or FULL_BYTES
        if not self.usage.is_one_volume:
            log_reserve += self._in_flight_bytes()
        in_log = self.log_capacity_bytes() - log_reserve
        # The unflushed writes are in the log already.
        in_log += self.unflushed_bytes
        return min(in_log, self.backend_room_bytes() - self.unapplied_bytes)

    def margin_bytes(self) -> float:
        """Return the room that is more than a flush or a purge of the log gives back."""
        return min(MARGIN_SHARE * self.stats.size_in_use_bytes, MARGIN_BYTES_MAX)

    def log_capacity_bytes(self) -> float:
        """Return the bytes of entries that the log can take before a write fails."""
        free = self.usage.log_free_bytes
        if self.segment_bytes and free < inf:
            free -= free % self.segment_bytes
        return self.log_spare_bytes + free

    def fits_flush(self) -> bool:
        """Return whether the unflushed writes fit, if need be in the reserve."""
        usable = self._backend_free_bytes() + self._reusable_bytes()
        return FLUSH_GROWTH * self.unflushed_bytes + FULL_BYTES <= usable

    def relies_on_free_pages(self) -> bool:
        """Return whether the next flush leaves the reserve only if it reuses pages."""
        reusable = self._reusable_bytes() / FLUSH_GROWTH
        is_short = self.backend_room_bytes() - reusable < self.unflushed_bytes
        return self._overwrites_in_place() and is_short

    def fits_copy(self, size_bytes: int) -> bool:
        """Return whether a copy of this size leaves room for the writes beside it."""
        free = self._backend_free_bytes() - self._log_claim_bytes()
        return room_for_copy(size_bytes) <= free

    def missing_for_refill(self, rows_bytes: int) -> float:
        """Return how much space is lacking to replace the backend's rows with these."""
        if self.engine.defers_deletes:
            needed = float(rows_bytes)  # The old rows stay until the next merge.
        elif self._overwrites_in_place():
            needed = max(REFILL_GROWTH * rows_bytes - self.stats.size_bytes, 0)
        else:
            needed = REFILL_GROWTH * rows_bytes
        return max(needed + FULL_BYTES - self._backend_free_bytes(), 0)

    def after_freeing(self, size_bytes: int) -> Budget:
        """Return the budget once a compaction has freed this much of the space in use."""
        usage = self.usage
        files_bytes = self.stats.size_bytes
        if self.engine.defers_deletes:  # The merge deletes files.
            free_bytes = usage.backend_free_bytes + size_bytes
            usage = replace(usage, backend_free_bytes=free_bytes)
            files_bytes -= size_bytes
        stats = BackendStats(files_bytes, self.stats.size_in_use_bytes - size_bytes)
        return replace(self, usage=usage, stats=stats)

    def backend_room_bytes(self) -> float:
        """Like ``room_bytes``, for the backend's volume alone."""
        free = self._backend_free_bytes() + self._reusable_bytes() - FULL_BYTES
        free -= self._log_claim_bytes() + self._in_flight_bytes()
        in_use = self.stats.size_in_use_bytes
        if self.engine.defers_deletes:
            reserve = min(MERGE_GROWTH * in_use, MERGE_RESERVE_BYTES_MAX)
            # The files of a running merge are what the reserve is for.
            reserve -= min(self.stats.size_bytes - in_use, reserve // 2)
            # Each write also adds to the reserve.
            return (free - reserve) / (1 + MERGE_GROWTH) / FLUSH_GROWTH
        is_copied = self.usage.copies_on_write
        reserve_max = COPY_RESERVE_BYTES_MAX if is_copied else RESERVE_BYTES_MAX
        return (free - min(in_use, reserve_max)) / FLUSH_GROWTH

    def _backend_free_bytes(self) -> float:
        if not self.engine.persistent:
            return inf
        return self.usage.backend_free_bytes + self.usage.preallocated_bytes

    def _overwrites_in_place(self) -> bool:
        reuses_pages = self.engine.reuses_space and not self.engine.defers_deletes
        return reuses_pages and not self.usage.copies_on_write

    def _reusable_bytes(self) -> float:
        # Any flush may need a few new pages, because readers still see the free ones.
        if not self._overwrites_in_place() or self._backend_free_bytes() < FULL_BYTES:
            return 0
        free_pages_bytes = self.stats.size_bytes - self.stats.size_in_use_bytes
        return REUSABLE_SHARE * max(free_pages_bytes - self.just_freed_bytes, 0)

    def _log_claim_bytes(self) -> int:
        """Return what the log is about to take from the backend's volume.

        It creates its next segment when the current one is half full. The claim rises
        steadily until then, so that the room does not drop by a segment at once.
        """
        if not self.usage.is_one_volume:
            return 0
        used = max(self.segment_bytes - self.log_spare_bytes, 0)
        return min(2 * used, self.segment_bytes)

    def _in_flight_bytes(self) -> float:
        if not self.has_peers:
            return 0
        return min(IN_FLIGHT_SHARE * self.usage.capacity_bytes, IN_FLIGHT_BYTES_MAX)
