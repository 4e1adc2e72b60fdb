"""Limits the memory used by requests in progress.

If the requests of a connection are too large in total, the server stops reading from it
until some are finished. No request is rejected, and small requests of other connections
continue.
"""

from __future__ import annotations

REQUESTS_BYTES_MAX = 256 * 1024 * 1024
"""Limit across all connections; lightly loaded ones are still read."""
CONNECTION_BYTES_MAX = 32 * 1024 * 1024
CONNECTION_BYTES_FLOOR = 4 * 1024 * 1024
"""Bytes that a connection can always have in progress."""

UNCOUNTED_BYTES = 1024
"""Requests up to this size are only limited by their number."""


class RequestTotal:
    """Total size of a server's in-flight requests."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class OpenRequests:
    """Total size of a connection's in-flight requests."""

    __slots__ = ("_total", "count")

    def __init__(self, total: RequestTotal) -> None:
        self._total = total
        self.count = 0

    def add(self, size: int) -> None:
        """Add the size of a request; negative when it is finished."""
        self.count += size
        self._total.count += size

    def are_too_many(self) -> bool:
        """Return True if reading from the connection should pause."""
        return self.count > CONNECTION_BYTES_MAX or (
            self.count > CONNECTION_BYTES_FLOOR
            and self._total.count > REQUESTS_BYTES_MAX
        )

    def are_few(self) -> bool:
        """Return True if reading the connection can resume."""
        return self.count <= CONNECTION_BYTES_FLOOR // 2 or (
            self.count <= CONNECTION_BYTES_MAX // 2
            and self._total.count <= REQUESTS_BYTES_MAX
        )
