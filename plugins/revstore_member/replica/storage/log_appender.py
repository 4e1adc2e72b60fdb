"""Appends batches to the write-ahead log and tracks which are durable.

Invariants:

1. Everything runs on the loop except the log's callback, which records a sequence
   number and wakes the loop.
2. A batch is synced on the loop itself only if it contains a single request, no other
   request or member is waiting, and recent syncs were fast. This saves two context
   switches, which dominate the latency of a lone put. If the disk stalls during such
   a sync, so does the loop; see docs/design/stalls.md for when that is acceptable.
"""

from __future__ import annotations

from functools import partial
from math import inf

from revstore.common import gil
from revstore.errors import StorageError
from revstore.interfaces.consensus import Persist
from revstore.interfaces.wal import Wal
from revstore_member.replica.mode import Mode
from revstore_member.replica.shell_interface import Shell

LOOP_SYNC_WEIGHT = 1 / 8
"""The last sync's weight in the average. Even on a fast disk, one sync in a hundred
can take a few milliseconds, which should not send the next puts through the thread."""
LOOP_SYNC_BACKOFF_FACTOR = 20
"""On a slow disk, stop syncing on the loop for a sync's duration times this factor."""
LATE_TICKS = 2
"""A sync is late after this many ticks. Optional waits for it are then skipped."""


class LogAppender:
    """Appends a replica's batches to its write-ahead log."""

    def __init__(self, wal: Wal, shell: Shell, mode: Mode) -> None:
        self._wal = wal
        self._shell = shell
        self.bytes = 0
        """Total payload bytes appended since the log was opened."""
        self._loop_sync_max_s = mode.loop_sync_max_s
        self._loop_sync_entries_max = mode.loop_sync_entries_max
        self.durable_changed = False
        """True if the result of ``durable`` has changed since it was last called."""
        self.synced_on_loop = False
        """True if the last batch was synced on the loop."""
        self.is_late = False
        """True while a sync is taking unusually long."""
        self._awaited: int | None = None
        """``_durable`` at the last tick, or None if the log was idle."""
        self._waited_ticks = 0
        self._appended = 0
        self._durable = 0
        self._error: StorageError | None = None
        self._average_sync_s = 0.0
        self._loop_sync_paused_until = 0.0
        self._syncing_on_loop = False
        """True during a sync on the loop, when there is no need to wake the shell."""
        self._waiting_since = 0.0
        """When the log last finished a batch, or got one while it was idle."""
        self._timed = 0
        """The last batch that the log got while it was idle."""
        self._shortest_sync_s, self._longest_sync_s = inf, 0.0

    @property
    def idle(self) -> bool:
        """True if everything appended is durable."""
        return self._appended == self._durable

    @property
    def synced(self) -> int:
        """The sequence number of the last durable batch, without side effects."""
        return self._durable

    def durable(self) -> int:
        """Return the sequence number of the last durable batch.

        Raises:
            StorageError: the log has failed.
        """
        # Reset the flag first, so that a batch that becomes durable now sets it again.
        self.durable_changed = False
        if self._error is not None:
            raise self._error
        return self._durable

    def tick(self) -> None:
        """Update ``is_late``. Counting ticks keeps a paused process from being late."""
        awaited = None if self.idle else self._durable
        is_stuck = awaited is not None and awaited == self._awaited
        self._awaited = awaited
        self._waited_ticks = self._waited_ticks + 1 if is_stuck else 0
        self.is_late = self._waited_ticks >= LATE_TICKS

    def take_shortest_sync_s(self) -> float:
        """Return the time of the fastest sync since the last call; inf without one."""
        shortest_s, self._shortest_sync_s = self._shortest_sync_s, inf
        return shortest_s

    def take_longest_sync_s(self) -> float:
        """Return the time of the slowest sync since the last call, even if unfinished."""
        longest_s, self._longest_sync_s = self._longest_sync_s, 0.0
        if self.idle:
            return longest_s
        return max(longest_s, self._shell.clock.now() - self._waiting_since)

    def add(self, persist: Persist, *, is_sole_request: bool) -> None:
        """Append a batch.

        ``is_sole_request`` is True if there is no other member and no queued request.

        Raises:
            StorageError: see ``Wal.append``.
        """
        entries = persist.entries
        for entry in entries:
            self.bytes += len(entry.data)
        now = self._shell.clock.now()
        on_loop = (
            is_sole_request
            and self._loop_sync_max_s > 0
            and self._appended == self._durable
            and 0 < len(entries) <= self._loop_sync_entries_max
            and now >= self._loop_sync_paused_until
        )
        self.synced_on_loop = on_loop
        if self.idle:
            # The loop pauses for the log's thread only if the sync outlasts a turn.
            gil.begin_turn()
            self._waiting_since = now
            self._timed = persist.sequence
        self._appended = persist.sequence
        on_durable = partial(self._on_synced, persist.sequence)
        if not on_loop:
            self._wal.append(persist.hard_state, entries, on_durable)
            return
        self._syncing_on_loop = True
        self._wal.append_here(persist.hard_state, entries, on_durable)
        self._syncing_on_loop = False
        duration_s = self._shell.clock.now() - now
        self._average_sync_s += LOOP_SYNC_WEIGHT * (duration_s - self._average_sync_s)
        if self._average_sync_s > self._loop_sync_max_s:
            pause_s = LOOP_SYNC_BACKOFF_FACTOR * duration_s
            self._loop_sync_paused_until = now + duration_s + pause_s

    def _on_synced(self, sequence: int, error: StorageError | None) -> None:
        """Record that a batch is durable. Called by the log, on any thread."""
        if error is not None:
            self._error = error
        else:
            self._time_sync(sequence)
            self._durable = sequence
        # Set the flag first: the loop reads it after it has reset ``_syncing_on_loop``.
        self.durable_changed = True
        if not self._syncing_on_loop:
            self._shell.wake()

    def _time_sync(self, sequence: int) -> None:
        now = self._shell.clock.now()
        duration_s, self._waiting_since = now - self._waiting_since, now
        if duration_s > self._longest_sync_s:
            self._longest_sync_s = duration_s
        # A later batch may share its sync with the one before it.
        if sequence == self._timed and duration_s < self._shortest_sync_s:
            self._shortest_sync_s = duration_s
