"""Lets the writes of several processes share a sync (sans-I/O).

Each process sends its next write only after the last one's response. Left alone, they
split into two groups that take turns, and each group pays for a batch of its own.
"""

from __future__ import annotations

from revstore.interfaces.ports import Clock

WAIT_MAX_S = 0.0004
"""Long enough for a process to read a response and send its next write."""
PROBE_BATCHES = 32
"""After this many batches, wait for one more writer than before."""


class Gathering:
    """Expects as many writers as the last batch had, so a lone one never waits."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._expected = 1
        self._batches = 0
        self._deadline: float | None = None

    def should_wait(self, remote_writes: int, local_jobs: int) -> bool:
        """Return whether to read the sockets again before the next batch."""
        waiting = remote_writes + local_jobs
        if 0 < waiting < self._expected:
            now = self._clock.now()
            if self._deadline is None:
                self._deadline = now + WAIT_MAX_S
            if now < self._deadline:
                return True
        self._deadline = None
        if remote_writes:
            self._note_batch(waiting)
        elif local_jobs:
            self._expected = 1
        return False

    def _note_batch(self, size: int) -> None:
        self._batches += 1
        self._expected = size
        if size > 1 and self._batches >= PROBE_BATCHES:
            self._batches = 0
            self._expected += 1
