"""The background scrub: reads all stored data, to find damage that no request reads.

A pass verifies every row of the backend, then the entries that the log retains. The
first one starts when the member does. The scrub runs in short steps, within
``scrub_rate_bytes`` and ``TIME_SHARE_MAX``. Rows are read on another thread, so that
they do not block the member's event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

from revstore.common.steps import Job, Steps, off_loop
from revstore.interfaces.backend import Backend
from revstore.interfaces.ports import Clock
from revstore.interfaces.wal import Wal
from revstore_member.replica.components import Component
from revstore_member.replica.member_state import ApplyProgress, Lifecycle
from revstore_member.replica.scheduler import MakeChore
from revstore_member.replica.settings import MemberSettings
from revstore_member.state.mvcc.checks.scrub import Scrub
from revstore_member.state.mvcc.store import Store

TIME_SHARE_MAX = 0.02
"""The fraction of the time that the scrub may use."""
STEPS_PER_HEARTBEAT_MAX = 16
STEP_ROWS = 256
STEP_LOG_ENTRIES = 64
STEP_LOG_BYTES = 64 << 10
"""The log can be read only on the loop, so its steps are smaller."""


def verify_rows(backend: Backend) -> None:
    """Verify all rows of a stopped member. Raises: CorruptionError, StorageError."""
    # Most starts do not need this module.
    from revstore_member.state.migrations.old_rows import check_view

    with backend.snapshot() as snapshot:
        for part in check_view(snapshot):
            if part.findings:
                raise part.findings[0].error()


class Scrubber(Component):
    """Schedules a member's scrubs. Damage is raised as CorruptionError."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        clock: Clock,
        wall_now: Callable[[], float],
        make_chore: MakeChore,
        store: Store,
        wal: Wal,
        lifecycle: Lifecycle,
        progress: ApplyProgress,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._wall_now = wall_now
        self._store = store
        self._wal = wal
        self._lifecycle = lifecycle
        self._apply_progress = progress
        self._steps: Steps[None] | None = None
        """The pass in progress: a generator that yields after each step."""
        self._job: Job[Any] | None = None
        """The work that the last step has passed to a thread, if any."""
        self._due_at = clock.now()
        # A patient task waits while writes are in progress.
        self._task = make_chore(self._step_if_due, is_patient=True)
        # The remaining fields are exported as metrics.
        self.passes = 0
        """Completed passes since the member started."""
        self.bytes = 0
        """Verified bytes since the member started."""
        self.progress = 0.0
        """The fraction of the rows that the current or last pass has verified."""
        self.completed_at = 0.0
        """The Unix time at which the last pass ended, or 0."""

    def tick(self, now: float) -> None:
        """Start the steps that are due."""
        settings = self._settings
        if not settings.scrub_interval_s or self._lifecycle.installing:
            return
        # A scrub that has fallen behind must not catch up in a burst.
        self._due_at = max(self._due_at, now - settings.heartbeat_s)
        if self._due_at <= now:
            self._task.start()

    def _step_if_due(self) -> bool | Job[Any]:
        """Take one step. Return False to pause, True to go on, or a job to wait for."""
        settings, now = self._settings, self._clock.now
        started_at = now()
        if started_at < self._due_at:
            return False
        verified = self.bytes
        # The previous step's job has run off the loop, and its time counts too.
        job_s = self._job.seconds if self._job else 0.0
        self._steps = self._steps or self.run_pass()
        try:
            self._job = next(self._steps)
        except StopIteration:
            self._steps = self._job = None
            self._due_at = started_at + settings.scrub_interval_s
            return False
        # Each of the three limits asks for an interval between steps. The longest wins.
        for_rate_s = (self.bytes - verified) / settings.scrub_rate_bytes
        for_time_share_s = (job_s + now() - started_at) / TIME_SHARE_MAX
        for_step_count_s = settings.heartbeat_s / STEPS_PER_HEARTBEAT_MAX
        self._due_at += max(for_rate_s, for_time_share_s, for_step_count_s)
        return self._job or True

    def on_stopped(self) -> None:
        """Abandon the current pass."""
        steps, self._steps = self._steps, None
        if steps is not None:
            steps.close()

    def run_pass(self) -> Steps[None]:
        """Verify everything once. Raises: StorageError.

        If damage was found before a restart, the server calls this directly at its
        start, and takes the steps without pauses.
        """
        wal = self._wal
        with closing(Scrub(self._store.backend)) as scrub:
            while not scrub.done:
                verified = scrub.bytes
                findings = yield from off_loop(partial(scrub.step, STEP_ROWS))
                if findings:
                    raise findings[0].error()
                self.progress = min(scrub.rows / (scrub.rows_total or 1), 1.0)
                self.bytes += scrub.bytes - verified
        # Reading an entry verifies it. Skip unapplied ones, which may still be replaced.
        index, end = 0, min(self._apply_progress.applied, wal.last_index()) + 1
        # The log may be purged between two steps, so look up its start each time.
        while (index := max(index, wal.first_index())) < end:
            entries = wal.read(
                index, min(index + STEP_LOG_ENTRIES, end), STEP_LOG_BYTES
            )
            index = entries[-1].index + 1
            self.bytes += sum(len(entry.data) for entry in entries)
            yield
        self.passes += 1
        self.progress = 1.0
        self.completed_at = self._wall_now()
