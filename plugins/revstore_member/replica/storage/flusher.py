"""Flushes the store to the backend in the background, and purges the write-ahead log.

At most one flush runs at a time. Only entries whose effects are durable in the backend
are purged, because all others are replayed after a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from weakref import WeakKeyDictionary

from revstore import errors
from revstore.common import gil, logs
from revstore.common.histogram import DISK_BOUNDS_S, Histogram
from revstore.common.steps import advance
from revstore.errors import ApiError, StorageError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, SnapshotMeta
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.mode import Mode
from revstore_member.replica.scheduler import Scheduler, Task
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.catch_up import CatchUpWindow
from revstore_member.replica.storage.flush_priority import FlushPriority
from revstore_member.replica.storage.flush_sizes import FlushSizes, FlushTimes
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes.flush import FREE_INLINE_MAX, FlushJob
from revstore_member.state.requests import OnFinished, OnSnapshot

LOG = logs.get(__name__)


class Flusher:
    """Runs a replica's flushes."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        shell: Shell,
        scheduler: Scheduler,
        store: Store,
        wal: Wal,
        cluster: ClusterState,
        log_appender: LogAppender,
        lifecycle: Lifecycle,
        purgeable: Callable[[int], int],
        has_room: Callable[[], bool] | None,
        after_flush: Callable[[], None],
        fail: Callable[[Exception], None],
    ) -> None:
        """``purgeable`` caps a purge index to retain entries that peers still need.
        With ``has_room``, a flush waits until that says the disk can take it."""
        self._settings = settings
        self._shell = shell
        self._clock = shell.clock
        self._scheduler = scheduler
        self._store = store
        self._wal = wal
        self._cluster = cluster
        self._log_appender = log_appender
        self._lifecycle = lifecycle
        self._purgeable = purgeable
        self._has_room = has_room
        self.is_held = False
        """True while flushes wait for room on the disk."""
        self._after_flush = after_flush
        self._fail = fail
        self._job: FlushJob | None = None
        self._waiting: list[OnFinished] = []
        self._covered = 0
        """How many ``_waiting`` callbacks the current flush satisfies. They cannot wait
        for a clean store, because a busy member always has unflushed changes."""
        recovery = wal.recovery()
        self._purged_to = recovery.snapshot.index
        self._recovered_index = recovery.last_index
        """The log's end at startup, which is past the marker after an unclean exit."""
        self._catch_up = CatchUpWindow(settings.catchup_entries, self._purged_to)
        self._is_starting = True
        self._marker_bytes = 0
        """``LogAppender.bytes`` at the last snapshot marker."""
        self._job_bytes = 0
        """``LogAppender.bytes`` at the start of the latest flush."""
        self._sync_soon = False
        self._mark_soon = False
        self._purge_index = 0
        """The index up to which the log was last asked to purge."""
        self._interval_share = 1.0
        self.commits = Histogram(DISK_BOUNDS_S)
        """Backend commit latency."""
        self.started = 0
        """The number of flushes so far."""
        self.slow_views: WeakKeyDictionary[Snapshot, int] = WeakKeyDictionary()
        """The views from ``open_slow_view``, with the backend's size at the time."""
        self._flushed_puts = self._counted_puts = 0
        self.sizes = FlushSizes()
        self.priority = FlushPriority(mode, shell, store)
        self._started_at = 0.0
        self._overloaded_at = inf
        """When writes began to wait for the running flush."""
        self._set_sizes()

    @property
    def running(self) -> bool:
        return self._job is not None

    def stagger(self, member_id: int, members: Sequence[int]) -> None:
        """Give each member its own flush interval, down to half of the configured one.

        A flush slows the log's syncs down. Members apply the same entries, so with equal
        intervals they would all flush at once, and leave no fast quorum.
        """
        rank = sum(member < member_id for member in members)
        self._interval_share = 1 - rank / (2 * len(members)) if rank else 1.0

    def start_if_due(self) -> None:
        """Start a flush if one was requested or is due."""
        if self._is_starting:
            # This process too may be killed before it has finished a flush. Listeners
            # are attached by now, so the entries that they need are kept.
            self._is_starting = False
            self._save_marker_if_due()
        now = self._clock.now()
        requested = self._sync_soon or bool(self._waiting)
        if self._job is not None:
            if now < self._overloaded_at and self._store.flushes.overloaded():
                self._overloaded_at = now
        elif requested or self._store.flushes.is_due(now, self._interval_share):
            self._start()
        elif not self._store.layers.active.dirty:
            self.sizes.on_idle(now)
            self._set_sizes()

    def _set_sizes(self) -> None:
        if self._store.backend.capabilities.persistent:
            self._store.flushes.limits.scale(self.sizes.due, self.sizes.room)

    def _adapt_sizes(self, job: FlushJob) -> None:
        now = self._clock.now()
        times = FlushTimes(
            size=self._store.flushes.limits.share(job.overlay),
            started_at=self._started_at,
            ended_at=now,
            shortest_sync_s=self._log_appender.take_shortest_sync_s(),
            longest_sync_s=self._log_appender.take_longest_sync_s(),
            overload_s=max(now - self._overloaded_at, 0.0),
            is_compacting=any(job.overlay.compacted.values()),
        )
        self.sizes.on_flushed(times)
        self._set_sizes()

    def _start(self) -> None:
        if (
            self._job is not None
            or self._lifecycle.stopped
            or self._lifecycle.installing
        ):
            return
        if not self._store.flushes.can_begin:
            return  # Wait until the entry is fully applied.
        if self._must_wait_for_room():
            self._complete_waiting(errors.DISK_FULL)
            return
        # The log may be purged only up to what the backend has synced.
        job = self._store.flushes.begin(sync=self._sync_soon or self._is_marker_due())
        if job is None:
            self._complete_waiting()
            return
        self._sync_soon = False
        self.started += 1
        self._job_bytes = self._log_appender.bytes
        self._started_at, self._overloaded_at = self._clock.now(), inf
        self._log_appender.take_longest_sync_s()
        self._job = job
        self._covered = len(self._waiting)
        self.priority.on_flush_started()
        run = partial(gil.run_with_urgency, job.run, self.priority.is_urgent)
        self._shell.run_in_thread(run, self._on_flushed)

    def _must_wait_for_room(self) -> bool:
        """A failed flush would stop the member, and the changes are safe in the log."""
        if self._has_room is None:
            return False
        was_held = self.is_held
        self.is_held = self._store.layers.active.dirty and not self._has_room()
        if self.is_held and not was_held:
            LOG.warn(
                "the disk is full, so changes stay in the log; free up space on it"
            )
        return self.is_held

    def _on_flushed(self, result: Exception | None) -> None:
        job, self._job = self._job, None
        assert job is not None
        self.priority.on_flush_ended()
        if self._lifecycle.installing:
            return  # The snapshot replaces what this flush wrote.
        try:
            self._adapt_sizes(job)
            self._store.flushes.end(job)
            self.commits.observe(job.write_s)
            self._flushed_puts += job.puts
            self._save_marker_if_due()
        except Exception as exc:
            self._fail(exc)
            self._complete_waiting(self._lifecycle.stop_error())
            return
        covered = self._waiting[: self._covered]
        del self._waiting[: self._covered]
        for done in covered:
            done(None)
        if len(job.overlay.events) > FREE_INLINE_MAX:
            # Freeing that many objects at once would stall the loop.
            Task(self._scheduler, partial(advance, job.overlay.free())).start()
        self._after_flush()

    def _complete_waiting(self, error: ApiError | None = None) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(error)

    def when_flushed(self, done: OnFinished) -> None:
        """Call ``done(None)`` after everything applied so far has been flushed."""
        self._waiting.append(done)
        self._start()

    def flush_soon(self) -> None:
        """Request a flush of everything applied so far."""
        self.when_flushed(lambda error: None)

    def sync_soon(self) -> None:
        """Request a synced flush that includes the entry being applied."""
        self._sync_soon = True

    def mark_soon(self) -> None:
        """Request a snapshot marker after the next flush, and that flush soon."""
        self._sync_soon = self._mark_soon = True

    def flush_at_close(self) -> None:
        """Flush everything and purge the log, to minimize replay at startup.

        Raises:
            StorageError: the disk failed.
        """
        if self._lifecycle.installing:
            return  # The install is redone at the next startup.
        self._store.flushes.flush(sync=True)
        if self._store.flushes.durable_index > self._purged_to:
            self._save_marker()

    def _is_marker_due(self) -> bool:
        """Return whether enough entries were logged since the last snapshot marker."""
        if self._mark_soon:
            return True
        if self._purged_to < self._recovered_index:
            # ``LogAppender.bytes`` leaves out what earlier runs have logged.
            return True
        settings = self._settings
        entries = self._store.applied_index - self._purged_to
        logged = self._log_appender.bytes - self._marker_bytes
        return entries >= settings.snapshot_count or logged >= settings.snapshot_bytes

    def _save_marker_if_due(self) -> None:
        is_due = (
            self._store.flushes.durable_index > self._purged_to
            and self._is_marker_due()
        )
        # The loop waits for the marker's sync, so on a slow disk a later flush saves it.
        if is_due and not self._log_appender.is_late:
            self._save_marker()

    def _save_marker(self) -> None:
        """Write a snapshot marker at the durable index, and purge the log before it."""
        wal = self._wal
        self._mark_soon = False
        durable = self._store.flushes.durable_index
        term = wal.term(durable)
        conf = self._cluster.conf_state() or ConfState()
        if term is None:  # The log is external.
            self._purged_to = durable
            return
        wal.save_snapshot(SnapshotMeta(durable, term, conf))
        self._purged_to = durable
        # A new leader may have replaced the recovered entries with fewer.
        self._recovered_index = min(self._recovered_index, wal.last_index())
        # Entries appended during the flush count toward the next marker.
        self._marker_bytes = self._job_bytes
        LOG.info("saved snapshot", index=durable)
        purge_index = durable
        if len(conf.voters + conf.learners) > 1:
            store_bytes = self._store.size_in_use_bytes
            purge_index = self._catch_up.advance(durable, self._job_bytes, store_bytes)
        self._purge(self._purgeable(purge_index))

    def purge_log(self, index: int) -> None:
        """Purge the flushed entries up to ``index``, even those kept for slow followers.

        Raises:
            StorageError: the disk failed.
        """
        index = self._purgeable(min(index, self._purged_to))
        # The loop waits for the log's sync, and an external log has no markers.
        if index <= self._purge_index or self._log_appender.is_late:
            return
        if self._wal.term(self._purged_to) is not None:
            self._purge(index)

    def _purge(self, index: int) -> None:
        if index > 0:
            self._purge_index = index
            self._wal.purge_to(index)

    def on_installed(self) -> None:
        """Record that a snapshot has replaced the state and the log."""
        self._purged_to = self._store.flushes.durable_index

    def open_snapshot(self, done: OnSnapshot) -> None:
        """Flush, then open a read view of the backend."""

        def on_flushed(error: ApiError | None) -> None:
            if error is not None:
                done(error)
                return
            try:
                snapshot = self.open_slow_view()
            except StorageError as exc:
                done(ApiError(errors.Code.UNAVAILABLE, f"revstore: {exc}"))
                return
            done(snapshot)

        self.when_flushed(on_flushed)

    def open_slow_view(self) -> Snapshot:
        """Open a view that may be closed to make room. Raises: StorageError."""
        size_bytes = self._store.size_bytes
        view = self._store.backend.snapshot()
        view.allow_cutoff()
        self.slow_views[view] = size_bytes
        return view

    def puts(self) -> int:
        """Return the number of keys written since the member started."""
        layers = self._store.layers
        unflushed = sum(
            not event.deleted
            for overlay in (layers.active, layers.flushing)
            if overlay is not None
            for event in overlay.events
        )
        # An installed snapshot can replace unflushed puts, but a counter must not
        # decrease.
        puts = max(self._counted_puts, self._flushed_puts + unflushed)
        self._counted_puts = puts
        return puts
