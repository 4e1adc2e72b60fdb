"""Moves a store's changes from the overlay to the backend, one ``FlushJob`` at a time.

Invariants:

1. A flush begins only between entries, so that its batch has all the effects of the
   applied index that it records.
2. A failed flush poisons the store: reads continue, and flushes are rejected until the
   store is reopened. A later applied index would cover the missing changes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

from revstore.errors import PoisonedError, StorageError, UsageError
from revstore.interfaces.backend import Durability
from revstore_member.state.mvcc.checked import CheckedBackend
from revstore_member.state.mvcc.head import Head
from revstore_member.state.mvcc.history.compaction import Compactor
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.tables import CURRENT, REPLACED, put_key
from revstore_member.state.mvcc.writes.disk_room import DiskRoom
from revstore_member.state.mvcc.writes.displaced import growth_bytes
from revstore_member.state.mvcc.writes.flush import FlushJob
from revstore_member.state.mvcc.writes.flush_limits import FlushLimits
from revstore_member.state.mvcc.writes.overlay import Overlay


class Flushes:
    """The flushes of one store. Call it only on the store's thread."""

    def __init__(
        self,
        head: Head,
        backend: CheckedBackend,
        options: StoreOptions,
        on_freeze: Callable[[Overlay], None],
    ) -> None:
        """``on_freeze`` gets the active overlay just before a flush takes it."""
        self._head = head
        self._backend = backend
        self._options = options
        self._on_freeze = on_freeze
        self._durability = min(Durability.SYNC, backend.capabilities.durability_max)
        self.limits = FlushLimits(options, backend.capabilities.flush_bytes)
        self.room = DiskRoom()
        self.last_displaced_bytes = 0
        """What ``displaced_bytes`` had counted for the last flush."""

    def reset(self, compactor: Compactor) -> None:
        """Start over with a store that has just been loaded from a synced backend."""
        self._compactor = compactor
        self._job: FlushJob | None = None
        self._dirty_since: float | None = None
        self._failure: BaseException | None = None
        is_persistent = self._backend.capabilities.persistent
        self.durable_index = self._head.applied_index if is_persistent else 0
        """Applied index of the newest flush that would survive a power failure."""

    def size_next(self) -> None:
        """Adapt the limits to the backend's current size. Raises: StorageError."""
        events = self._options.flush_events or self._backend.batch_rows(CURRENT)
        self.limits.set_events(events)

    @property
    def is_running(self) -> bool:
        return self._job is not None

    @property
    def can_begin(self) -> bool:
        """True if the overlay fully reflects every applied entry (invariant 1)."""
        head = self._head
        return not head.half_applied and not head.layers.tombstones

    def is_due(self, now: float, interval_share: float = 1.0) -> bool:
        """Return whether a flush is due; ``now`` is a monotonic time in seconds."""
        overlay = self._head.layers.active
        if not overlay.dirty or not self.can_begin:
            return False
        if self._dirty_since is None:
            self._dirty_since = now
        return (
            self._compactor.wants_flush()
            or self.limits.is_due(overlay)
            or now - self._dirty_since
            >= self._options.flush_interval_s * interval_share
        )

    def overloaded(self) -> bool:
        """Return whether writes should wait, because too much data is unflushed."""
        layers = self._head.layers
        if layers.parked is not None:
            layers.active.count_unparked(layers.parked)
        return self.limits.is_exceeded(layers)

    def is_past_limits(self) -> bool:
        """Like ``overloaded``, as of its last count. Any thread may call this."""
        return self.limits.is_exceeded(self._head.layers)

    def unflushed_bytes(self) -> int:
        """Estimate backend growth once everything has been flushed."""
        layers = self._head.layers
        flushing = layers.flushing
        return layers.active.size + (0 if flushing is None else flushing.size)

    def displaced_bytes(self) -> int:
        """Estimate the growth that ``unflushed_bytes`` misses; see ``displaced``.

        This reads each new change, so ask only if the disk may be too small.
        """
        layers = self._head.layers
        active, flushing = layers.active, layers.flushing
        # The view has reported any damage, and the flush will meet it too.
        with suppress(StorageError):
            active.displaced.add_puts(active.events, self._find_deleted)
        active.displaced.drop_compacted(active.compacted.get(REPLACED, ()))
        flushing_bytes = 0 if flushing is None else flushing.displaced.size_bytes
        return active.displaced.size_bytes + flushing_bytes

    def bytes_displaced_by(self, value_sizes: Mapping[bytes, int]) -> int:
        """Return what these puts would add to ``displaced_bytes``. Raises: StorageError."""
        records = self._head.layers.active.records
        return sum(
            growth_bytes(self._find_stored(key)[0], len(key) + size)
            for key, size in value_sizes.items()
            if records.get(key) is None
        )

    def _find_deleted(self, key: bytes) -> tuple[int, bytes | None]:
        """See ``displaced.FindDeleted``."""
        layers = self._head.layers
        is_only_view = layers.parked is None and layers.flushing is None
        if is_only_view and key in layers.active.fresh:
            return 0, None  # The put has already found that the key is not stored.
        return self._find_stored(key)

    def _find_stored(self, key: bytes) -> tuple[int, bytes | None]:
        """Like ``_find_deleted``, for any key."""
        layers = self._head.layers
        if layers.parked is not None and (mark := layers.parked.mark(key)):
            return mark.row_bytes, put_key(mark.revision, key)
        return len(layers.snapshot.get(CURRENT, key) or b""), None

    def begin(self, sync: bool = False) -> FlushJob | None:
        """Freeze the overlay and return the job that flushes it.

        Returns None if there is nothing to flush, a flush is running or ``can_begin``
        is False. With ``sync`` the flush survives a power failure, if the backend
        supports it.

        Raises:
            PoisonedError: an earlier flush failed.
        """
        if self._failure is not None:
            raise PoisonedError(
                "an earlier flush failed, so the store rejects writes until it is "
                f"reopened; the cause was: {self._failure}"
            ) from self._failure
        head = self._head
        layers = head.layers
        overlay = layers.active
        if self._job is not None or not overlay.dirty or not self.can_begin:
            return None
        state = self._compactor.state(
            head.revision, head.applied_index, head.applied_term
        )
        level = Durability.SYNC if sync else Durability.ORDERED
        self._job = job = FlushJob(
            self._backend, overlay, state, min(level, self._durability), self.room
        )
        self._on_freeze(overlay)
        self._dirty_since = None
        # Order matters: other threads must find each change in at least one layer.
        layers.flushing = overlay
        layers.active = Overlay()
        return job

    def end(self, job: FlushJob) -> None:
        """Complete a flush after its job has run.

        Raises:
            UsageError: this is not the running job.
            StorageError: the job failed; the store is poisoned.
        """
        if job is not self._job:
            raise UsageError("end expects the most recent job from begin")
        if job.error is not None:
            self._failure = job.error
            raise job.error
        self._job = None
        layers = self._head.layers
        old = layers.snapshot
        self.last_displaced_bytes = job.overlay.displaced.size_bytes
        layers.end_flush(self._backend.snapshot(), job.state.revision)
        old.close()
        self.size_next()
        if job.durability >= Durability.SYNC and self._backend.capabilities.persistent:
            self.durable_index = job.state.applied_index

    def flush(self, sync: bool = True) -> None:
        """Flush everything, on this thread.

        Raises:
            UsageError: another flush is still in progress.
            StorageError: the backend failed; the store is poisoned.
        """
        if self._job is not None:
            raise UsageError("a flush is already in progress")
        head = self._head
        while head.layers.tombstones and not head.half_applied:
            head.layers.expand_tombstone()
        job = self.begin(sync)
        if job is not None:
            job.run()
            self.end(job)
        elif sync and self.durable_index < head.applied_index:
            self._backend.sync()
            is_persistent = self._backend.capabilities.persistent
            if is_persistent and self._durability >= Durability.SYNC:
                self.durable_index = head.applied_index
