"""Keeps the loop awake for a client that sends its requests back to back.

Waking a sleeping CPU takes about 30 us, and its caches are cold afterwards. Polling
instead makes one put or get at a time about 15% faster, at the cost of CPU time. It
only helps if the CPU would otherwise be idle: on a busy machine it made gets a third
slower, so it backs off whenever it loses the CPU.
"""

from __future__ import annotations

import os

from revstore_member.replica.shell_interface import Shell

BUSY_WAIT_S = 0.0005
"""How long the loop polls for the next request."""
GAP_MAX_S = 0.0001
"""A longer gap between two polls means that something else needed the CPU."""
BACKOFF_FACTOR = 20
"""After such a gap, stop polling for its duration times this factor."""


class BusyWait:
    """Polls for the next request while a client keeps sending without a pause."""

    def __init__(self, shell: Shell) -> None:
        self._schedule = shell.schedule
        self._now = shell.clock.now
        self._client = ""
        self._deadline = 0.0
        """When to stop expecting the next request, or 0 if it has arrived."""
        self._client_is_fast = False
        self._polling = False
        self._polled_at: float | None = None
        """When the loop last polled for the next request, if it has."""
        self._paused_until = 0.0

    def on_request(self, client: str = "") -> None:
        """Record a request. If clients take turns, none of them counts as fast."""
        if self._deadline:
            is_same, self._client = client == self._client, client
            self._client_is_fast = is_same and self._now() < self._deadline
            self._deadline = 0.0

    def on_response(self) -> None:
        """Expect the next request."""
        now = self._now()
        self._deadline, self._polled_at = now + BUSY_WAIT_S, None
        if self._client_is_fast and not self._polling and now >= self._paused_until:
            self._polling = True
            self._schedule(self._poll)

    def _poll(self) -> None:
        self._polling = False
        if not self._deadline or not self._client_is_fast:
            return
        previous = self._now() if self._polled_at is None else self._polled_at
        # The client may be waiting for this very CPU.
        os.sched_yield()
        now = self._polled_at = self._now()
        if now - previous > GAP_MAX_S:
            self._paused_until = now + BACKOFF_FACTOR * (now - previous)
        elif now < self._deadline:
            self._polling = True
            self._schedule(self._poll)
