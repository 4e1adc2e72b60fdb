"""Bounds the memory held by in-flight requests.

When a connection has too many bytes in flight, the server stops reading from it until
some requests complete. Nothing is rejected, and other connections are unaffected.
"""

from __future__ import annotations

from dataclasses import dataclass

REQUESTS_BYTES_MAX = 256 * 1024 * 1024
"""Server-wide limit. Connections below CONNECTION_BYTES_FLOOR are exempt."""
CONNECTION_BYTES_MAX = 32 * 1024 * 1024
CONNECTION_BYTES_FLOOR = 4 * 1024 * 1024

UNTRACKED_BYTES_MAX = 1024
"""Requests up to this size are limited only by count."""


@dataclass(slots=True, eq=False, repr=False)
class RequestTotal:
    """Total size of a server's in-flight requests."""

    count: int = 0


@dataclass(slots=True, eq=False, repr=False)
class InflightRequests:
    """Total size of a connection's in-flight requests."""

    _total: RequestTotal
    count: int = 0

    def add(self, size: int) -> None:
        """Track a request. Pass a negative size when it completes."""
        self.count += size
        self._total.count += size

    def should_pause(self) -> bool:
        """Return True if reading from the connection should pause."""
        return self.count > CONNECTION_BYTES_MAX or (
            self.count > CONNECTION_BYTES_FLOOR
            and self._total.count > REQUESTS_BYTES_MAX
        )

    def can_resume(self) -> bool:
        """Return True if reading from the connection can resume."""
        return self.count <= CONNECTION_BYTES_FLOOR // 2 or (
            self.count <= CONNECTION_BYTES_MAX // 2
            and self._total.count <= REQUESTS_BYTES_MAX
        )
