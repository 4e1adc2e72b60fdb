"""The background scrub: reads all stored data, so that damage does not lie dormant.

A pass verifies every row of the backend, then the entries that the log retains. The
first one starts when the member does. The scrub runs on the loop in short steps, within
``scrub_rate_bytes`` and ``LOOP_SHARE_MAX``.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing

from revstore.interfaces.backend import Backend
from revstore.replica.shared_state import ReplicaView
from revstore.state.mvcc.scrub import Scrub, check_view

LOOP_SHARE_MAX = 0.02
"""The fraction of the loop's time that the scrub may use."""
STEPS_PER_HEARTBEAT_MAX = 16
STEP_ROWS = 256
STEP_LOG_BYTES = 256 << 10


def verify_rows(backend: Backend) -> None:
    """Verify all rows of a stopped member. Raises: CorruptionError, StorageError."""
    with backend.snapshot() as snapshot:
        for part in check_view(snapshot):
            if part.findings:
                raise part.findings[0].error()


class Scrubber:
    """Schedules a member's scrubs. Damage is raised as CorruptionError."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self._steps: Generator[int, None, None] | None = None
        self._due_at = replica.clock.now()
        self._task = replica.make_chore(self._step_if_due)
        self.passes = 0
        self.bytes = 0
        """Completed passes and verified bytes since the member started."""
        self.progress = 0.0
        """The fraction of the rows that the current or last pass has verified."""
        self.completed_at = 0.0
        """The Unix time at which the last pass ended, or 0."""

    def tick(self, now: float) -> None:
        """Start the steps that are due."""
        replica, settings = self._replica, self._replica.settings
        if not settings.scrub_interval_s or replica.installing:
            return
        # Unused time is not saved up.
        self._due_at = max(self._due_at, now - settings.heartbeat_s)
        if self._due_at <= now:
            self._task.start()

    def _step_if_due(self) -> bool:
        settings, now = self._replica.settings, self._replica.clock.now
        started_at = now()
        if started_at < self._due_at:
            return False
        verified = self.bytes
        if not self.step():
            self._due_at = started_at + settings.scrub_interval_s
            return False
        self._due_at += max(
            (self.bytes - verified) / settings.scrub_rate_bytes,
            (now() - started_at) / LOOP_SHARE_MAX,
            settings.heartbeat_s / STEPS_PER_HEARTBEAT_MAX,
        )
        return True

    def step(self) -> bool:
        """Verify some data; return False at the end of a pass. Raises: StorageError."""
        self._steps = self._steps or self._pass()
        size = next(self._steps, None)
        if size is not None:
            self.bytes += size
            return True
        self._steps = None
        self.passes += 1
        self.progress, self.completed_at = 1.0, self._replica.wall_now()
        return False

    def close(self) -> None:
        """Abandon the current pass."""
        steps, self._steps = self._steps, None
        if steps is not None:
            steps.close()

    def _pass(self) -> Generator[int, None, None]:
        """Yield the number of bytes that each step has verified."""
        replica, wal = self._replica, self._replica.wal
        with closing(Scrub(replica.store.backend)) as scrub:
            while not scrub.done:
                verified = scrub.bytes
                for finding in scrub.step(STEP_ROWS):
                    raise finding.error()
                self.progress = min(scrub.rows / (scrub.rows_total or 1), 1.0)
                yield scrub.bytes - verified
        # Later entries may still be replaced. The log verifies what it reads.
        index, end = 0, min(replica.applied, wal.last_index()) + 1
        while (index := max(index, wal.first_index())) < end:
            entries = wal.read(index, min(index + STEP_ROWS, end), STEP_LOG_BYTES)
            index = entries[-1].index + 1
            yield sum(len(entry.data) for entry in entries)
