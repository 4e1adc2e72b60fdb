"""Lets a flush that has fallen behind compute first; see docs/design/flushes.md.

A flush first computes, which needs the GIL, and then waits for the disk, which does not.
Saturating writes would take the GIL from the first part, fill the next overlay, and then
sit idle during the second. So they wait early instead, and run while the disk works.

Invariants:

1. Only the time at which an entry is applied changes.
2. Entries wait only while the flush makes progress, and for at most ``WAIT_MAX_S`` in
   each flush. A flush that waits for the disk, even to read, holds nothing up.
3. Entries wait only if the last flush had a long second part, in which they can catch
   up. That depends on the backend and on the disk.
"""

from __future__ import annotations

from math import inf

from revstore.common import gil
from revstore_member.replica.mode import Mode
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.mvcc.store import Store

BEHIND_SHARE = 0.5
"""A flush is behind once the next one has reached this share of the configured size."""
SILENCE_S = 3 * gil.TURN_S
"""A thread that computes pauses after every turn. After this long, it does not compute."""
DISK_TIME_SHARE = 0.2
"""The second part is long if one silence has taken this share of the flush's time."""
POLL_S = gil.TURN_S
WAIT_MAX_S = 0.1


class FlushPriority:
    """Tells the applier when to wait for the running flush."""

    def __init__(self, mode: Mode, shell: Shell, store: Store) -> None:
        self._mode = mode
        self._shell = shell
        self._store = store
        self._now = shell.clock.now
        self._started_at = 0.0
        self._paused_at = -inf
        """When the flush last paused. Its thread sets this."""
        self._longest_silence_s = 0.0
        self._is_worth_waiting = False
        self._deadline = inf
        """The end of all waits for this flush, once one has begun."""
        self._is_polling = False

    def on_flush_started(self) -> None:
        self._started_at = self._now()
        self._paused_at = -inf
        self._longest_silence_s = 0.0
        self._deadline = inf

    def on_flush_ended(self) -> None:
        """Decide whether entries may wait for the next flush (invariant 3)."""
        self._end_silence()
        duration_s = self._now() - self._started_at
        is_long = self._longest_silence_s > DISK_TIME_SHARE * duration_s
        self._is_worth_waiting = is_long and self._mode.yields_to_flushes

    def is_urgent(self) -> bool:
        """Return whether writes wait for the flush, which calls this at each pause."""
        self._end_silence()
        return self._is_polling or self._store.flushes.is_past_limits()

    def must_wait(self) -> bool:
        """Return whether entries should wait. If so, a pump follows."""
        if not self._is_worth_waiting:
            return False
        store = self._store
        now = self._now()
        is_computing = now - self._paused_at < SILENCE_S
        if not is_computing or store.layers.flushing is None or now >= self._deadline:
            return False
        if store.flushes.limits.share(store.layers.active) < BEHIND_SHARE:
            return False
        self._deadline = min(self._deadline, now + WAIT_MAX_S)
        if not self._is_polling:
            self._is_polling = True
            self._shell.schedule(self._poll, POLL_S)
        return True

    def _end_silence(self) -> None:
        now = self._now()
        silence_s = now - max(self._paused_at, self._started_at)
        self._longest_silence_s = max(self._longest_silence_s, silence_s)
        self._paused_at = now

    def _poll(self) -> None:
        self._is_polling = False
        if not self.must_wait():
            self._shell.request_pump()
