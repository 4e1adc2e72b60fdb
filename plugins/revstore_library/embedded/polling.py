"""Keeps the store's thread awake for a caller that makes its calls back to back.

Waking a thread takes about 20 us, which is a tenth of a put on a fast disk. As in a
server's ``BusyWait``, polling only helps on an idle CPU, so it backs off on a busy one.
Only a kernel can poll: Python would need the GIL, and so hold the caller up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from revstore.common.kernels import Kernel
from revstore.common.native import SimpleQueue, get_within
from revstore.interfaces.ports import Clock
from revstore_library.embedded.promises import Promise

if TYPE_CHECKING:
    from revstore_library.embedded import bell_kernel

BELL: Kernel[bell_kernel.Code] = Kernel(__package__, "bell")

POLL_S = 0.00015
"""How long the thread polls, if the previous call came within this time."""
PAUSE_S = 20 * POLL_S
"""No polling for this long after a poll in vain: the caller may have needed the CPU."""

QueuedJob = tuple[Any, Promise | None]


class JobPoller:
    """Waits for the next job. A missed ``ring`` delays that by ``POLL_S`` at most."""

    def __init__(self, clock: Clock) -> None:
        self._now = clock.now
        self._bell = None if BELL.code is None else BELL.code.Bell()
        self._caller_is_fast = False
        self._paused_until = 0.0

    def ring(self) -> None:
        """Call this on the caller's thread, after it has queued a job."""
        if self._bell is not None:
            self._bell.ring()

    def get(self, jobs: SimpleQueue[QueuedJob], timeout_s: float) -> QueuedJob:
        """Return the next job. Raises: Empty."""
        if self._bell is None or not timeout_s or not jobs.empty():
            return get_within(jobs, timeout_s)
        began_at = self._now()
        if self._caller_is_fast and began_at >= self._paused_until:
            self._bell.poll(POLL_S)
            if (now := self._now()) - began_at >= POLL_S:
                self._paused_until = now + PAUSE_S
        self._caller_is_fast = False
        job, promise = get_within(jobs, timeout_s)
        # An event loop keeps the GIL after it has queued a job.
        if promise is not None and promise.blocks_thread:
            self._caller_is_fast = self._now() - began_at < POLL_S
        return job, promise
