"""Keeps the loop awake for a client that sends its requests back to back.

Waking a sleeping CPU takes about 30 us, and its caches are cold afterwards. Polling
instead makes one put or get at a time about 15% faster, at the cost of CPU time.
"""

from __future__ import annotations

from revstore.replica.shell_interface import Shell

BUSY_WAIT_S = 0.0005
"""How long the loop polls for the next request."""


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

    def on_request(self, client: str = "") -> None:
        """Record a request. If clients take turns, none of them counts as fast."""
        if self._deadline:
            is_same, self._client = client == self._client, client
            self._client_is_fast = is_same and self._now() < self._deadline
            self._deadline = 0.0

    def on_response(self) -> None:
        """Expect the next request."""
        self._deadline = self._now() + BUSY_WAIT_S
        if self._client_is_fast and not self._polling:
            self._polling = True
            self._schedule(self._poll)

    def _poll(self) -> None:
        self._polling = self._client_is_fast and self._now() < self._deadline
        if self._polling:
            self._schedule(self._poll)
