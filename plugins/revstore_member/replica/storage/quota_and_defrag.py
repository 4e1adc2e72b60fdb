"""The backend quota, the NOSPACE alarm and defragmentation.

The quota covers the backend plus unflushed data. If the backend reuses freed space,
only the space in use counts; otherwise its size on disk does.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps, advance
from revstore.errors import ApiError, StorageError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.components import Events
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.mode import Mode
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES
from revstore_member.state.requests import OnFinished, Tag

LOG = logs.get(__name__)

MEASURE_INTERVAL_S = 1.0
"""The size is measured after each flush, but an engine may also change it by itself."""

OnRejected = Callable[[ApiError], None]
Limit = Callable[[int], ApiError | None]
"""Returns the error for a write of this size, or None if there is room for it."""


class Space:
    """Tracks the backend's size."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        member_id: int,
        shell: Shell,
        store: Store,
        alarms: Alarms,
        events: Events,
        lifecycle: Lifecycle,
        proposer: Proposer,
        flusher: Flusher,
        fail: Callable[[Exception], None],
    ) -> None:
        self._settings = settings
        self._mode = mode
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._alarms = alarms
        self._events = events
        self._lifecycle = lifecycle
        self._proposer = proposer
        self._flusher = flusher
        self._fail = fail
        self.flushed_bytes = 0
        self._measured_at = 0.0
        self._reclaimed = 0
        """The number of versions that had been compacted at the last merge."""
        self._limits: list[Limit] = []
        self._refusal = errors.NO_SPACE
        """The reason why ``has_space`` last returned False."""
        self._waiting_for_alarm: list[OnRejected] = []
        self._waiting_for_defrag: list[OnFinished] = []
        self.measure()

    def tick(self, now: float) -> None:
        """Update the size if it is old. Raises: StorageError."""
        if now >= self._measured_at + MEASURE_INTERVAL_S:
            self.measure()

    def measure(self) -> None:
        """Update the size. Raises: StorageError."""
        self._measured_at = self._clock.now()
        stats = self._store.backend.stats()
        reuses_space = self._store.backend.capabilities.reuses_space
        self.flushed_bytes = (
            stats.size_in_use_bytes if reuses_space else stats.size_bytes
        )

    def add_limit(self, limit: Limit) -> None:
        """Let writes that fit within the quota pass a further check."""
        self._limits.append(limit)

    def used_bytes(self) -> int:
        """Return the size that counts against the quota."""
        return self.flushed_bytes + self._store.flushes.unflushed_bytes()

    def has_space(self, size: int) -> bool:
        """Return whether ``size`` more bytes fit within the quota and the limits."""
        quota = self._settings.quota_bytes
        if quota > 0 and self.used_bytes() + size > quota:
            self._refusal = errors.NO_SPACE
            return False
        for limit in self._limits:
            if (refusal := limit(size)) is not None:
                self._refusal = refusal
                return False
        return True

    def reject(self, fail: OnRejected) -> None:
        """Fail the write that ``has_space`` has just refused.

        As in etcd, a server first raises its NOSPACE alarm, so that a client that gets
        the error can see it.
        """
        if not self._mode.raises_space_alarm:
            fail(self._refusal.fresh())
            self._events.write_refused.notify()
            return
        raised = self._alarms.members(rpc_pb2.NOSPACE)
        if any(alarm.memberID == self._member_id for alarm in raised):
            fail(errors.NO_SPACE.fresh())
            return
        self._waiting_for_alarm.append(fail)
        if len(self._waiting_for_alarm) > 1:
            return
        LOG.warn(
            "database space exceeded; compact, defragment, then clear the alarm",
            quota_bytes=self._settings.quota_bytes,
        )
        request = rpc_pb2.AlarmRequest(
            action="ACTIVATE", memberID=self._member_id, alarm="NOSPACE"
        )
        self._proposer.propose_internal(Tag.ALARM, request, self._on_alarm)

    def _on_alarm(self, result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            LOG.warn("failed to raise the NOSPACE alarm", error=result.message)
        waiting, self._waiting_for_alarm = self._waiting_for_alarm, []
        for fail in waiting:
            fail(errors.NO_SPACE.fresh())

    def reclaim(self, removed: int, done: OnFinished) -> None:
        """Call ``done`` once the size reflects the ``removed`` versions so far."""

        def on_flushed(error: ApiError | None) -> None:
            if error is not None:
                done(error)
                return
            self.measure()
            if self._should_merge(removed - self._reclaimed):
                self._shell.schedule(merge)
            else:
                done(None)

        def merge(_: ApiError | None = None) -> None:
            if self.is_defragmenting:
                self.defragment(merge)  # That one may have passed our rows already.
            else:
                self.defragment(on_merged)

        def on_merged(error: ApiError | None) -> None:
            if error is None:
                self._reclaimed = removed
            else:
                LOG.warn("compacted rows still take up space", error=error.message)
            done(None)  # The compaction itself has succeeded.

        self._flusher.when_flushed(on_flushed)

    def _should_merge(self, versions: int) -> bool:
        """Return whether to defragment, so that deleted versions stop counting.

        That rewrites all data, so the space must be needed, or be a third of it.
        """
        backend = self._store.backend
        if not backend.capabilities.defers_deletes:
            return False
        if 0 < self._settings.quota_bytes < 2 * self.flushed_bytes:
            return True
        with backend.snapshot() as view:
            return 2 * versions > view.ledger.tally(CHANGES).rows

    @property
    def is_defragmenting(self) -> bool:
        return bool(self._waiting_for_defrag)

    def defragment(self, done: OnFinished) -> None:
        """Flush, then defragment in steps, so that more flushes can run in between."""
        self._waiting_for_defrag.append(done)
        if len(self._waiting_for_defrag) == 1:
            self._flusher.when_flushed(self._on_flushed)

    def _on_flushed(self, error: ApiError | None) -> None:
        if error is not None:
            self._finish_defragment(error)
            return

        def compact() -> Steps[None]:
            yield from self._store.backend.compact()

        step = partial(advance, compact())

        def on_step(result: bool | Exception) -> None:
            if isinstance(result, Exception):
                text = f"revstore: {result}"
                self._finish_defragment(ApiError(errors.Code.UNAVAILABLE, text))
            elif self._lifecycle.stopped or self._lifecycle.installing:
                self._finish_defragment(errors.STOPPED)
            elif not result:
                try:
                    # The backend keeps its old files as long as a read view uses them.
                    self._store.renew_snapshot()
                    self.measure()
                except StorageError as exc:
                    self._fail(exc)
                is_failed = self._lifecycle.stopped
                self._finish_defragment(errors.STOPPED if is_failed else None)
            else:
                self._shell.run_in_thread(step, on_step)

        self._shell.run_in_thread(step, on_step)

    def _finish_defragment(self, error: ApiError | None) -> None:
        waiting, self._waiting_for_defrag = self._waiting_for_defrag, []
        for done in waiting:
            done(error)
