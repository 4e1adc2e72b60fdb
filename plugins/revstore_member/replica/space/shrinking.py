"""Shrinks the backend's files without a command, by a defragmentation."""

from __future__ import annotations

from math import inf

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.errors import ApiError
from revstore.interfaces.backend import BackendStats
from revstore.interfaces.ports import Clock
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.defragmentation import Defragmentation
from revstore_member.replica.space.quota import Space
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.space.shrink_policy import FREE_BYTES_MIN, ShrinkPolicy
from revstore_member.replica.space.shrink_turns import ShrinkTurns
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

SAMPLE_INTERVAL_S = 1.0
DENSITY_MAX = 2.0
"""Until it has been measured, a byte of data is assumed to take this many in files."""


class Shrinking:
    """Samples the sizes, and starts a copy when the policy and the other members agree."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        clock: Clock,
        store: Store,
        lifecycle: Lifecycle,
        space: Space,
        reserve: Reserve,
        defragmentation: Defragmentation,
        turns: ShrinkTurns,
    ) -> None:
        self._clock = clock
        self._store = store
        self._lifecycle = lifecycle
        self._space = space
        self._reserve = reserve
        self._defragmentation = defragmentation
        self._turns = turns
        self._interval_s = settings.shrink_after_s
        is_periodic = settings.auto_compaction_mode == "periodic"
        # History grows for the retention, and then until the next compaction.
        history_s = 2 * settings.auto_compaction_retention if is_periodic else 0.0
        self._policy = ShrinkPolicy(self._interval_s, history_s)
        is_enabled = self._interval_s > 0 and store.backend.capabilities.compact
        self._next_sample_at = clock.now() if is_enabled else inf
        # Without the values' sizes, the data is only a multiple of the number of rows.
        has_sizes = bool(store.layers.checked_view().ledger.value_bytes)
        self._density = DENSITY_MAX if has_sizes else inf
        self._is_active = False
        """True from asking for a turn until the copy has ended."""
        self._has_warned = False
        self._started_at = -inf
        self._size_before = 0

    def tick(self, now: float) -> None:
        """Take a sample if one is due. Raises: StorageError."""
        if now < self._next_sample_at or self._is_active or self._lifecycle.installing:
            return
        self._next_sample_at = now + min(SAMPLE_INTERVAL_S, self._interval_s)
        if self._defragmentation.is_running:
            return
        stats = self._store.backend.stats()
        needed_bytes = self._needed_bytes(stats)
        is_due = self._policy.is_due(now, stats.size_bytes, needed_bytes)
        if not (is_due or self._is_urgent(now, stats)):
            return
        if self._store.compaction_pending():
            return  # The copy would include rows that are about to go.
        if self._has_room(stats):
            self._is_active = True
            self._size_before = stats.size_bytes
            self._turns.ask(self._on_answered)

    def stop(self) -> None:
        """Abandon a copy, and start no other, so that closing need not wait for one."""
        self._next_sample_at = inf
        self._defragmentation.withdraw(self._on_finished)

    def _needed_bytes(self, stats: BackendStats) -> int:
        """Return the size that the files would keep after a defragmentation."""
        if not self._store.backend.capabilities.defers_deletes:
            return stats.size_in_use_bytes + stats.kept_free_bytes
        # Such an engine counts deleted rows as used, and may compress the others. Deleted
        # rows only ever add to its size, so the lowest ratio is the nearest to the truth.
        data_bytes = max(self._space.data.total_bytes, 1)
        self._density = min(self._density, stats.size_in_use_bytes / data_bytes)
        return int(self._density * data_bytes) + stats.kept_free_bytes

    def _is_urgent(self, now: float, stats: BackendStats) -> bool:
        """Return whether the disk is nearly full, although the files have free pages.

        On a file system that copies on write, those pages give no room until they are
        returned.
        """
        free_bytes = stats.size_bytes - stats.size_in_use_bytes
        room = self._space.room()
        is_short = room.limit == "disk" and room.write_bytes < free_bytes / 4
        is_useful = free_bytes > max(FREE_BYTES_MIN, stats.size_bytes / 4)
        return is_short and is_useful and now >= self._started_at + self._interval_s

    def _has_room(self, stats: BackendStats) -> bool:
        # An engine that merges its files needs room for only a few, and checks that itself.
        if self._store.backend.capabilities.defers_deletes:
            return True
        if self._reserve.fits_copy(stats.size_in_use_bytes):
            return True
        if not self._has_warned:
            self._has_warned = True
            LOG.warn(
                "the backend's files cannot shrink, because the disk has no room for a "
                "copy of the data; free up space, or delete keys and compact",
                size_bytes=stats.size_bytes,
                size_in_use_bytes=stats.size_in_use_bytes,
            )
        return False

    def _on_answered(self, is_our_turn: bool) -> None:
        is_stopped = self._lifecycle.stopped or self._next_sample_at == inf
        if is_stopped or not is_our_turn:
            self._is_active = False
            return
        self._started_at = self._clock.now()
        self._policy.on_copy_started(self._started_at)
        LOG.info("shrinking the backend's files", size_bytes=self._size_before)
        self._defragmentation.defragment(self._on_finished)

    def _on_finished(self, error: ApiError | None) -> None:
        self._is_active = False
        if self._lifecycle.stopped or self._lifecycle.installing:
            return
        if error is not None:
            LOG.warn("failed to shrink the backend's files", error=error.message)
            return
        self._has_warned = False
        self._density = inf  # No deleted row is left, so the next sample measures it.
        LOG.info(
            "shrank the backend's files",
            size_before_bytes=self._size_before,
            size_bytes=self._store.size_bytes,
            took=format_seconds(round(self._clock.now() - self._started_at, 3)),
        )
