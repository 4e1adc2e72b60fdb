"""Limits the memory used by responses that clients do not read.

A second instance limits incomplete requests.

Invariants:

1. All clients of a server share ``bytes_max``. When it is exceeded, clients that have
   read nothing for ``STALL_S`` are disconnected, starting with the slowest.
2. If that is not enough, large responses are rejected (``TOO_SLOW``). Small ones and
   messages of streams are still queued.
3. Above twice the limit, clients are disconnected even if they have only just stopped
   reading. Their watches resume where they were when they reconnect.
4. A response larger than the limit is allowed if nothing else is queued; otherwise it
   could never be sent.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

from revstore.common import logs
from revstore.errors import ApiError, Code

BACKLOG_BYTES_MAX = 256 * 1024 * 1024
SMALL_ANSWER_BYTES = 64 * 1024

STREAM_QUEUE_BYTES_MAX = 1024 * 1024
"""Maximum bytes queued in one stream before it is not writable (T-03)."""
STREAM_QUEUE_BYTES_FLOOR = 64 * 1024
"""The same while more than ``STREAMS_BYTES_MAX`` is queued for all clients together."""
STREAMS_BYTES_MAX = 64 * 1024 * 1024
STALL_S = 5.0

TOO_SLOW = ApiError(
    Code.RESOURCE_EXHAUSTED,
    f"revstore: the response is too large while {BACKLOG_BYTES_MAX // 1024**2} MiB "
    "of responses wait for slow clients; request less, or retry later",
)
"""etcd clients never retry a write on this error; the call may have run."""

NEVER_READ = "it is not reading its responses"
NEVER_FINISHED = "it does not finish its requests"

_log = logs.get(__name__)


class SlowClient(Protocol):
    """A connection whose client does not read its responses."""

    def abort(self) -> None:
        """Close immediately and drop the queued data."""
        ...


class Backlog:
    """Bytes queued for the clients of one server."""

    def __init__(
        self,
        time: Callable[[], float],
        bytes_max: int = BACKLOG_BYTES_MAX,
        reason: str = NEVER_READ,
    ) -> None:
        self.total = 0
        self._reason = reason
        self._time = time
        self._bytes_max = bytes_max
        self._waiting: OrderedDict[SlowClient, tuple[int, float]] = OrderedDict()
        """Queued bytes, and when the client last read some; the oldest first."""

    def set(self, client: SlowClient, count: int) -> None:
        """Record how much is queued for a client."""
        known = self._waiting.get(client)
        if known is None:
            if count:
                self._waiting[client] = count, self._time()
                self.total += count
                if self.total > self._bytes_max:
                    self._evict(0)
            return
        before, since = known
        self.total += count - before
        if count > before and self.total > self._bytes_max:
            self._waiting[client] = count, since
            self._evict(0)
            return
        if not count:
            del self._waiting[client]
        elif count < before:
            self._waiting[client] = count, self._time()
            self._waiting.move_to_end(client)
        else:
            self._waiting[client] = count, since

    def add(self, count: int) -> None:
        """Add bytes of clients that cannot be disconnected; negative when sent."""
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
        latest = self._time() - STALL_S
        # A single client may have a response of any size (invariant 4).
        least = 0 if size else 1
        while len(self._waiting) > least and self.total + size > self._bytes_max:
            client, (count, since) = next(iter(self._waiting.items()))
            if since > latest and self.total <= 2 * self._bytes_max:
                return
            _log.warn(
                f"client disconnected: {self._reason}",
                peer=getattr(client, "peer_name", ""),
                waiting_bytes=count,
                all_waiting_bytes=self.total,
            )
            self.set(client, 0)
            client.abort()
