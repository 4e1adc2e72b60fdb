"""Bounds the memory held by responses that clients have not read.

Servers use a second instance to bound partially received requests.

Invariants:

1. All clients share ``bytes_max``. Once it is exceeded, slow clients are disconnected,
   longest-stalled first. A client is slow if it has not read ``PROGRESS_BYTES``, or an
   eighth of its backlog, for ``STALL_S``. Time during which we do not read its
   flow-control credit is not counted.
2. Large responses normally wait for their room (``response_room``). Those that cannot
   fail with ``TOO_SLOW`` at the limit. Small responses and stream messages are always
   queued.
3. Above twice the limit, even clients that have only just stalled are disconnected.
   Their watches pick up where they left off when they reconnect.
4. Responses that were granted room leave a quarter of ``bytes_max`` for those that
   cannot wait. The limits rise by as much as that takes, so no other client pays.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from revstore.errors import ApiError, Code
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import SMALL_RESPONSE_BYTES
from revstore_net.link import BaseLink
from revstore_net.response_room import Claim, Room

BACKLOG_BYTES_MAX = 256 * 1024 * 1024
SMALL_MESSAGE_BYTES = SMALL_RESPONSE_BYTES

STREAM_QUEUE_BYTES_MAX = 1024 * 1024
"""A stream stops being writable once this many bytes are queued (T-03)."""
STREAM_QUEUE_BYTES_FLOOR = 64 * 1024
"""The reduced limit that applies while the total backlog exceeds STREAMS_BYTES_MAX."""
STREAMS_BYTES_MAX = 64 * 1024 * 1024
STALL_S = 5.0
PROGRESS_BYTES = 1024 * 1024

TOO_SLOW = ApiError(
    Code.RESOURCE_EXHAUSTED,
    f"revstore: cannot send a large response while {BACKLOG_BYTES_MAX // 1024**2} MiB "
    "of responses are queued for slow clients; request less data or retry later",
)
"""The call may have run, so this status must not make etcd clients retry a write."""


_log = get_logger(__name__)


@dataclass(slots=True)
class _Share:
    """One client's part of the backlog."""

    progressed_at: float
    held: int = 0
    unsent: int = 0
    moved: int = 0
    """Bytes transferred since ``progressed_at``."""


class Backlog:
    """Tracks the bytes queued for a server's clients."""

    def __init__(
        self,
        time: Callable[[], float],
        bytes_max: int = BACKLOG_BYTES_MAX,
        reason: str = "it is not reading its responses",
        *,
        is_input: bool = False,
    ) -> None:
        """With ``is_input``, the bytes come from clients, so growth is progress too."""
        self.total = 0
        self.room = Room(time, bytes_max, self.can_disconnect, self.evict_slow_clients)
        self._reason = reason
        self._time = time
        self._bytes_max = bytes_max
        self._is_input = is_input
        self._granted_bytes_max = bytes_max * 3 // 4
        self._excess = 0
        """The amount by which the limits have risen (invariant 4)."""
        self._clients: OrderedDict[BaseLink, _Share] = OrderedDict()
        """The longest-stalled client is first."""
        self._paused_at: dict[BaseLink, float] = {}
        """The clients that we do not read from."""

    def set(self, client: BaseLink, unsent: int, retained: int = 0) -> None:
        """Record how many bytes are queued for a client.

        ``retained`` bytes were sent, but stay in memory with the rest of their message.
        """
        held = unsent + retained
        share = self._clients.get(client)
        if share is None:
            if not held:
                return
            share = self._clients[client] = _Share(self._time())
        growth = held - share.held
        sent = share.unsent - unsent
        share.held = held
        share.unsent = unsent
        share.moved += abs(sent) if self._is_input else max(sent, 0)
        if not held:
            del self._clients[client]
        elif share.moved > min(PROGRESS_BYTES, held // 8):
            share.moved = 0
            share.progressed_at = self._time()
            self._clients.move_to_end(client)
        self.add(growth, client)
        if growth > 0 and self.total > self._bytes_max:
            self._evict(0)

    def set_paused(self, client: BaseLink, is_paused: bool) -> None:
        """Stop or restart a client's stall clock, as we stop or restart reading."""
        now = self._time()
        if is_paused:
            self._paused_at.setdefault(client, now)
            return
        paused_at = self._paused_at.pop(client, None)
        if paused_at is not None and (share := self._clients.get(client)):
            share.progressed_at += now - max(paused_at, share.progressed_at)
            self._clients.move_to_end(client)

    def add(self, count: int, client: Hashable = None) -> None:
        """Adjust the total for a client that cannot be disconnected."""
        self.total += count
        self.room.on_backlog(client, count)
        if count < 0 and self._excess:
            self._excess = min(self._excess, self._beyond_granted(0))

    def allowance(self, client: BaseLink) -> int:
        """Return the most that a client can hold without triggering invariant 3."""
        share = self._clients.get(client)
        return 2 * self._bytes_max - self.total + (share.held if share else 0)

    def is_writable(self, queued: int) -> bool:
        """Return True if a stream with this many queued bytes may queue more."""
        return queued < STREAM_QUEUE_BYTES_FLOOR or (
            queued < STREAM_QUEUE_BYTES_MAX and self.total < STREAMS_BYTES_MAX
        )

    def maybe_accept(self, size: int, claim: Claim | None) -> bool:
        """Return True if a large response may be queued, and end its claim.

        The caller must record the response's bytes at once.
        """
        if claim is None:
            return self.has_room(size)
        if size <= SMALL_MESSAGE_BYTES:  # The data has changed while the call waited.
            claim.release()
            return True
        had_room = claim.size > 0
        if self.room.maybe_use(claim, size):
            excess = self._excess + min(size, self._beyond_granted(size))
            self._excess = min(excess, self.room.capacity - self._granted_bytes_max)
            return True
        # A write has taken effect by now, and its claim was only an estimate.
        is_bearable = had_room and self.total + size <= 2 * self._bytes_max
        return is_bearable or self.has_room(size)

    def has_room(self, size: int = 0) -> bool:
        """Return True if ``size`` more bytes fit; may disconnect slow clients."""
        if self._fits(size):
            return True
        self._evict(size)
        # A lone response may be of any size; otherwise it could never be sent.
        return self.total <= 0 or self._fits(size)

    def can_disconnect(self, client: Hashable) -> bool:
        return client in self._clients

    def evict_slow_clients(self, blocker: Hashable = None) -> None:
        """Make room for calls that wait, if slow clients hold over half of the limit.

        The ``blocker`` is disconnected if it is slow, however little it holds.
        """
        slow = [client for client in self._clients if self._is_slow(client)]
        held = sum(self._clients[client].held for client in slow)
        for client in slow:
            if held > self._bytes_max // 2 or client is blocker:
                self._disconnect(client)

    def _is_slow(self, client: BaseLink) -> bool:
        until = self._paused_at.get(client, self._time())
        return self._clients[client].progressed_at <= until - STALL_S

    def _counted(self, size: int) -> int:
        """Return the total that the limits apply to, with ``size`` more bytes."""
        return self.total + size - self.room.overflow_bytes

    def _beyond_granted(self, size: int) -> int:
        return max(self._counted(size) - self._granted_bytes_max, 0)

    def _fits(self, size: int) -> bool:
        return self._counted(size) <= self._bytes_max + self._excess

    def _evict(self, size: int) -> None:
        """Disconnect clients according to invariants 1 and 3."""
        # A single client may have a response of any size.
        keep = 0 if size else 1
        while len(self._clients) > keep and not self._fits(size):
            is_over_twice = self._counted(0) > 2 * self._bytes_max + self._excess
            being_read = (c for c in self._clients if c not in self._paused_at)
            client = next(being_read, None) or next(iter(self._clients))
            if not is_over_twice and not self._is_slow(client):
                return
            self._disconnect(client)

    def _disconnect(self, client: BaseLink) -> None:
        _log.warn(
            f"client disconnected: {self._reason}",
            peer=client.peer_name,
            queued_bytes=self._clients[client].held,
            total_queued_bytes=self.total,
        )
        self.set(client, 0)
        client.abort()
