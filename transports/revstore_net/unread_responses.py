"""Bounds the memory held by responses that clients have not read.

Servers use a second instance to bound partially received requests.

Invariants:

1. All clients share ``bytes_max``. Once it is exceeded, clients that have read nothing
   for ``STALL_S`` are disconnected, longest-stalled first.
2. If that is not enough, large responses fail with ``TOO_SLOW``. Small responses and
   stream messages are still queued.
3. Above twice the limit, even clients that have only just stalled are disconnected.
   Their watches pick up where they left off when they reconnect.
4. A response larger than the limit is allowed if nothing else is queued; otherwise it
   could never be sent.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from revstore.errors import ApiError, Code
from revstore.interfaces.plugin_tools import get_logger
from revstore_net.link import BaseLink

BACKLOG_BYTES_MAX = 256 * 1024 * 1024
SMALL_MESSAGE_BYTES = 64 * 1024

STREAM_QUEUE_BYTES_MAX = 1024 * 1024
"""A stream stops being writable once this many bytes are queued (T-03)."""
STREAM_QUEUE_BYTES_FLOOR = 64 * 1024
"""The reduced limit that applies while the total backlog exceeds STREAMS_BYTES_MAX."""
STREAMS_BYTES_MAX = 64 * 1024 * 1024
STALL_S = 5.0

TOO_SLOW = ApiError(
    Code.RESOURCE_EXHAUSTED,
    f"revstore: cannot send a large response while {BACKLOG_BYTES_MAX // 1024**2} MiB "
    "of responses are queued for slow clients; request less data or retry later",
)
"""The call may have run, so this status must not make etcd clients retry a write."""


_log = get_logger(__name__)


class Backlog:
    """Tracks the bytes queued for a server's clients."""

    def __init__(
        self,
        time: Callable[[], float],
        bytes_max: int = BACKLOG_BYTES_MAX,
        reason: str = "it is not reading its responses",
    ) -> None:
        self.total = 0
        self._reason = reason
        self._time = time
        self._bytes_max = bytes_max
        self._clients: OrderedDict[BaseLink, tuple[int, float]] = OrderedDict()
        """Each client's queued bytes and last read time, oldest first."""

    def set(self, client: BaseLink, count: int) -> None:
        """Record how many bytes are queued for a client."""
        previous, since = self._clients.get(client, (0, 0.0))
        self.total += count - previous
        if not count:
            self._clients.pop(client, None)
        elif not previous or count < previous:
            self._clients[client] = count, self._time()
            self._clients.move_to_end(client)
        else:
            self._clients[client] = count, since
        if count > previous and self.total > self._bytes_max:
            self._evict(0)

    def add(self, count: int) -> None:
        """Adjust the total for a client that cannot be disconnected."""
        self.total += count

    def is_writable(self, queued: int) -> bool:
        """Return True if a stream with this many queued bytes may queue more."""
        return queued < STREAM_QUEUE_BYTES_FLOOR or (
            queued < STREAM_QUEUE_BYTES_MAX and self.total < STREAMS_BYTES_MAX
        )

    def has_room(self, size: int = 0) -> bool:
        """Return True if ``size`` more bytes fit; may disconnect stalled clients."""
        if self.total + size <= self._bytes_max:
            return True
        self._evict(size)
        return self.total <= 0 or self.total + size <= self._bytes_max

    def _evict(self, size: int) -> None:
        """Disconnect clients according to invariants 1 and 3."""
        cutoff = self._time() - STALL_S
        # A single client may have a response of any size (invariant 4).
        keep = 0 if size else 1
        while len(self._clients) > keep and self.total + size > self._bytes_max:
            client, (count, since) = next(iter(self._clients.items()))
            if since > cutoff and self.total <= 2 * self._bytes_max:
                return
            _log.warn(
                f"client disconnected: {self._reason}",
                peer=client.peer_name,
                queued_bytes=count,
                total_queued_bytes=self.total,
            )
            self.set(client, 0)
            client.abort()
