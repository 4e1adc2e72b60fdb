"""Makes large responses wait until there is room for them (``Call.claim_room``).

Room is taken by the backlog of unread responses, and by the claims of responses that
are still being built.

Invariants:

1. A response fits if its connection then holds at most ``SHARE_FACTOR`` times the room
   that stays free. No connection can take all the room, and large responses leave
   some for smaller ones. These are the dynamic thresholds of Choudhury and Hahne,
   which network switches use to share their buffers.
2. One response at a time may be of any size, and is not counted: the overflow. Its
   connection must hold less than that besides, so it cannot keep the overflow once it
   has read the response.
3. Waiting connections take turns, and every other turn goes to the newest. Neither one
   connection with many calls nor a crowd of stalled ones makes a newcomer wait long.
4. While calls wait, slow clients lose their room. The overflow therefore always becomes
   free again, unless the transport cannot disconnect clients. Only then do calls fail
   for having waited too long.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from revstore.errors import STOPPED, ApiError, Code
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import OnRoom
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_net.inflight_requests import InflightRequests

SHARE_FACTOR = 4
WAITING_MAX = 32_768
"""Beyond this many waiting calls, each connection may have only one."""
CHECK_INTERVAL_S = 0.5
STUCK_S = 60.0

NO_ROOM = ApiError(
    Code.RESOURCE_EXHAUSTED,
    "revstore: no room for a large response, because other responses are not being "
    "read; request less data or retry later",
)

_log = get_logger(__name__)


@dataclass(slots=True, eq=False, repr=False)
class Claim:
    """One call's share of the room. The transport must ``release`` it."""

    room: Room
    client: Hashable
    requests: InflightRequests | None = None
    """The account in which the call's request counts, with ``request_bytes``."""
    request_bytes: int = 0
    size: int = 0
    """The room that is granted."""
    wanted: int = 0
    on_room: OnRoom | None = None
    """Set while the call waits."""

    def request(self, size: int, on_room: OnRoom) -> bool:
        """See ``Call.claim_room``."""
        if self.room.maybe_grant(self, size):
            return True
        self.room.enqueue(self, size, on_room)
        return False

    def count_request(self, size: int) -> None:
        """Set ``request_bytes``, for a request that is tracked after it has claimed."""
        self.request_bytes = size
        if self.wanted:
            self.room.set_request_aside(self)

    def release(self) -> None:
        """Give up the room, or the place in the queue."""
        self.room.release(self)


@dataclass(slots=True, eq=False, repr=False)
class _Overflow:
    """The response that did not have to fit (invariant 2)."""

    client: Hashable
    size: int
    claim: Claim | None
    """None once the response is in the backlog."""
    queued_at: float = 0.0


class Room:
    """A server's room for large responses."""

    def __init__(
        self,
        time: Callable[[], float],
        bytes_max: int,
        can_disconnect: Callable[[Hashable], bool],
        evict_slow_clients: Callable[[Hashable], None],
    ) -> None:
        """``evict_slow_clients`` gets the client that holds the overflow, or None."""
        self.claimed = 0
        self.waiting = 0
        self.capacity = bytes_max + bytes_max // SHARE_FACTOR
        """Chosen so that any responses of ``bytes_max`` in all fit."""
        self._time = time
        self._can_disconnect = can_disconnect
        self._evict_slow_clients = evict_slow_clients
        self._backlog_bytes = 0
        self._held: dict[Hashable, int] = {}
        """Each connection's claims and backlog."""
        self._overflow: _Overflow | None = None
        self._queues: dict[Hashable, OrderedDict[Claim, None]] = {}
        """Each connection's waiting calls; the newest connection is last."""
        self._turns: OrderedDict[Hashable, None] = OrderedDict()
        self._is_newest_next = True
        self._is_scheduled = False
        self._is_draining = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def overflow_bytes(self) -> int:
        """The part of the backlog that no limit counts."""
        overflow = self._overflow
        return overflow.size if overflow and overflow.claim is None else 0

    def maybe_grant(self, claim: Claim, size: int) -> bool:
        """Extend a claim to ``size`` bytes, if it need not wait."""
        if size <= claim.size:
            return True
        # Waiting calls have the first right to the overflow.
        return self._maybe_resize(claim, size, may_overflow=not self.waiting)

    def maybe_use(self, claim: Claim, size: int) -> bool:
        """End a claim; return True if it has room for a response of ``size`` bytes.

        The caller must record the response's bytes at once.
        """
        is_granted = self.maybe_grant(claim, size)
        overflow = self._overflow
        if overflow and overflow.claim is claim:
            # The claim may have been an estimate, and too high.
            self._overflow = None
            if not self._fits(claim, size):
                self._overflow = _Overflow(claim.client, size, None, self._time())
        self.release(claim)
        return is_granted

    def enqueue(self, claim: Claim, size: int, on_room: OnRoom) -> None:
        """Replace a claim's room with a place in the queue."""
        # A response that was growing starts again. Doubling bounds the repeated work.
        wanted = 2 * size if claim.size else size
        self.release(claim)
        loop = asyncio.get_running_loop()
        claim.on_room = on_room
        if self._is_draining:
            loop.call_soon(_notify, claim, STOPPED)
            return
        if self.waiting >= WAITING_MAX and claim.client in self._queues:
            loop.call_soon(_notify, claim, NO_ROOM)
            return
        claim.wanted = wanted
        self.waiting += 1
        self._queues.setdefault(claim.client, OrderedDict())[claim] = None
        self._turns.setdefault(claim.client)
        self.set_request_aside(claim)
        self._schedule_admission()
        if self._timer is None:
            self._timer = loop.call_later(0, self._check)

    def set_request_aside(self, claim: Claim) -> None:
        """Count a call's request as waiting, and fail the call if too many are."""
        if claim.requests is None or not claim.request_bytes:
            return
        claim.requests.waiting += claim.request_bytes
        if claim.requests.has_too_many_waiting():
            asyncio.get_running_loop().call_soon(_notify, claim, NO_ROOM)

    def release(self, claim: Claim) -> None:
        if claim.wanted:
            self._dequeue(claim)
        if self._overflow and self._overflow.claim is claim:
            self._overflow = None
        self._resize(claim, 0)
        claim.on_room = None
        self._schedule_admission()

    def on_backlog(self, client: Hashable, growth: int) -> None:
        """Account for a change in a connection's unread responses."""
        self._backlog_bytes += growth
        self._hold(client, growth)
        if growth < 0:
            self._maybe_end_overflow()
            self._schedule_admission()

    def drain(self) -> None:
        """Fail the calls that wait, now or later, so that they can go elsewhere."""
        self._is_draining = True
        self._fail_waiting(STOPPED)

    def _maybe_resize(self, claim: Claim, size: int, *, may_overflow: bool) -> bool:
        self._maybe_end_overflow()
        overflow = self._overflow
        if overflow and overflow.claim is claim:
            overflow.size = size
        elif not self._fits(claim, size):
            if overflow or not may_overflow or self._held_besides(claim) >= size:
                return False
            self._overflow = _Overflow(claim.client, size, claim)
        self._resize(claim, size)
        return True

    def _fits(self, claim: Claim, size: int) -> bool:
        """Return True if a claim can have this size under invariant 1."""
        held = self._held_besides(claim) + size
        used = self._backlog_bytes + self.claimed - claim.size + size
        if overflow := self._overflow:
            used -= overflow.size
            if overflow.client == claim.client:
                held -= overflow.size
                if held >= overflow.size:
                    return False  # See invariant 2.
        return self._is_fair(held, used)

    def _is_fair(self, held: int, used: int) -> bool:
        return held <= SHARE_FACTOR * (self.capacity - used)

    def _held_besides(self, claim: Claim) -> int:
        return self._held.get(claim.client, 0) - claim.size

    def _resize(self, claim: Claim, size: int) -> None:
        self.claimed += size - claim.size
        self._hold(claim.client, size - claim.size)
        claim.size = size

    def _hold(self, client: Hashable, growth: int) -> None:
        if held := self._held.pop(client, 0) + growth:
            self._held[client] = held

    def _maybe_end_overflow(self) -> None:
        """Free the overflow once its response has been read, or fits after all."""
        overflow = self._overflow
        if overflow is None or overflow.claim is not None:
            return
        # A response counts in full until its last byte is sent.
        held = self._held.get(overflow.client, 0)
        used = self._backlog_bytes + self.claimed
        if held < overflow.size or self._is_fair(held, used):
            self._overflow = None

    def _schedule_admission(self) -> None:
        # Not at once: the caller may have yet to bring the backlog up to date.
        if self.waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._admit)

    def _admit(self) -> None:
        self._is_scheduled = False
        while claim := self._grant_next():
            self._is_newest_next = not self._is_newest_next
            self._turns.move_to_end(claim.client)
            self._dequeue(claim)
            asyncio.get_running_loop().call_soon(_notify, claim, None)

    def _grant_next(self) -> Claim | None:
        """Grant the first claim that has room, in the order of invariant 3."""
        for client in reversed(self._queues) if self._is_newest_next else self._turns:
            claim = next(iter(self._queues[client]))
            if self._maybe_resize(claim, claim.wanted, may_overflow=True):
                return claim
        return None

    def _dequeue(self, claim: Claim) -> None:
        claim.wanted = 0
        self.waiting -= 1
        if claim.requests is not None:
            claim.requests.waiting -= claim.request_bytes
        queue = self._queues[claim.client]
        del queue[claim]
        if not queue:
            del self._queues[claim.client]
            del self._turns[claim.client]

    def _check(self) -> None:
        """Keep the queue moving (invariant 4)."""
        self._timer = None
        if not self.waiting:
            return
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CHECK_INTERVAL_S, self._check)
        self._maybe_end_overflow()
        overflow = self._overflow
        if overflow is None or overflow.claim is not None:
            self._evict_slow_clients(None)
        elif self._can_disconnect(overflow.client):
            self._evict_slow_clients(overflow.client)
        elif self._time() - overflow.queued_at >= STUCK_S:
            overflow.queued_at = self._time()  # Later calls get their time too.
            self._fail_waiting(NO_ROOM)
        self._schedule_admission()

    def _fail_waiting(self, error: ApiError) -> None:
        for claim in [claim for queue in self._queues.values() for claim in queue]:
            _notify(claim, error)


def _notify(claim: Claim, error: ApiError | None) -> None:
    """End a call's wait, unless the call has ended meanwhile."""
    on_room, claim.on_room = claim.on_room, None
    if on_room is None:
        return
    if error is not None:
        claim.release()
    try:
        on_room(error)
    except Exception:
        _log.exception("unhandled exception in a call that waited for room")
        claim.release()
        on_room(INTERNAL_ERROR)  # This only fails the call (T-05).
