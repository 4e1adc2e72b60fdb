"""Bounds the memory held by in-flight requests.

When a connection has too many bytes in flight, the server stops reading from it until
some requests complete. Nothing is rejected, and other connections are unaffected.

Requests that wait for room for their responses are set aside. Room is freed by the
client's flow-control credit, which we would never see if they stopped our reading. They
count toward the server-wide limit only, and are rejected beyond it. To avoid that, a
client is paced from half of that limit on, but only for as long as its calls complete.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

REQUESTS_BYTES_MAX = 256 * 1024 * 1024
"""Server-wide limit. Connections below CONNECTION_BYTES_FLOOR are exempt."""
CONNECTION_BYTES_MAX = 32 * 1024 * 1024
CONNECTION_BYTES_FLOOR = 4 * 1024 * 1024

UNTRACKED_BYTES_MAX = 1024
"""Requests up to this size are limited only by count."""

PACING_S = 1.0
"""Pacing ends if no call completes in this time, since it may itself be the cause."""


@dataclass(slots=True, eq=False, repr=False)
class RequestTotal:
    """Total size of a server's in-flight requests."""

    count: int = 0


@dataclass(slots=True, eq=False, repr=False)
class InflightRequests:
    """Total size of a connection's in-flight requests."""

    _total: RequestTotal
    count: int = 0
    waiting: int = 0
    """The part of ``count`` that waits for room."""
    _pacing: asyncio.TimerHandle | None = None
    """Runs for PACING_S after a call completes while others wait."""

    @property
    def is_paced(self) -> bool:
        """True while the connection should take in no more large requests."""
        return (
            self._pacing is not None
            and self.waiting > CONNECTION_BYTES_FLOOR
            and self._total.count > REQUESTS_BYTES_MAX // 2
        )

    def add(self, size: int) -> None:
        """Track a request."""
        self.count += size
        self._total.count += size

    def complete(self, size: int, on_pacing_end: Callable[[], None]) -> None:
        """Stop tracking a request. The callback runs if pacing times out."""
        self.add(-size)
        if self._pacing is not None:
            self._pacing.cancel()
            self._pacing = None
        if self.waiting:
            loop = asyncio.get_running_loop()
            self._pacing = loop.call_later(PACING_S, self._end_pacing, on_pacing_end)

    def _end_pacing(self, on_pacing_end: Callable[[], None]) -> None:
        self._pacing = None
        on_pacing_end()

    def should_pause(self) -> bool:
        """Return True if reading from the connection should pause."""
        running = self.count - self.waiting
        return running > CONNECTION_BYTES_MAX or (
            running > CONNECTION_BYTES_FLOOR and self._total.count > REQUESTS_BYTES_MAX
        )

    def can_resume(self) -> bool:
        """Return True if reading from the connection can resume."""
        running = self.count - self.waiting
        return running <= CONNECTION_BYTES_FLOOR // 2 or (
            running <= CONNECTION_BYTES_MAX // 2
            and self._total.count <= REQUESTS_BYTES_MAX
        )

    def has_too_many_waiting(self) -> bool:
        """Return True if the latest request that began to wait must be rejected."""
        return (
            self.waiting > CONNECTION_BYTES_FLOOR
            and self._total.count > REQUESTS_BYTES_MAX
        )
