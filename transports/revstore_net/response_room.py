"""Makes large responses wait until there is room for them (``Call.claim_room``).

Room is taken by the backlog of unread responses, and by the claims of responses that
are still being built.

Invariants:

1. A claim is granted, whatever its size, while everything else is below the budget. So
   a response of any size can be sent, and the budget is exceeded by few responses.
2. A call that has waited is never denied again, so no work is repeated more than once.
   Its final size is still unknown, so only ``ADMITTED_MAX`` such calls run at once.
3. Modest responses pass the queue, but only up to a limit for as long as there is no
   room. They can therefore neither exhaust memory nor starve the queue.
4. Connections take turns, and every other turn goes to the newest. Neither one
   connection with many calls nor a crowd of stalled ones makes a newcomer wait long.
5. While calls wait, slow clients lose their room. If the queue is stuck all the same,
   as with a transport that cannot disconnect them, its calls fail.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from revstore.errors import ApiError, Code
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import OnRoom
from revstore.interfaces.transport_tools import INTERNAL_ERROR

if TYPE_CHECKING:
    from revstore_net.unread_responses import Backlog

ADMITTED_MAX = 2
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
    size: int = 0
    """The room that is granted."""
    wanted: int = 0
    overdraft: int = 0
    """The part that was granted without room (invariant 3)."""
    on_room: OnRoom | None = None
    """Set while the call waits."""

    def request(self, size: int, on_room: OnRoom) -> bool:
        """See ``Call.claim_room``."""
        if self.room.maybe_grant(self, size):
            return True
        self.room.enqueue(self, size, on_room)
        return False

    def release(self) -> None:
        """Give up the room, or the place in the queue."""
        self.room.release(self)


class Room:
    """A server's room for large responses."""

    def __init__(
        self, backlog: Backlog, time: Callable[[], float], bytes_max: int
    ) -> None:
        self.claimed = 0
        self.waiting = 0
        self.budget = bytes_max * 3 // 4
        """The rest is for responses that cannot wait, such as those to most writes."""
        self._modest_bytes_max = bytes_max // 64
        self._overdraft_max = bytes_max // 8
        self._overdraft = 0
        self.backlog = backlog
        self._time = time
        self._admitted: set[Claim] = set()
        self._queues: dict[Hashable, OrderedDict[Claim, None]] = {}
        """Each connection's waiting calls; the newest connection is last."""
        self._turns: OrderedDict[Hashable, None] = OrderedDict()
        self._is_newest_next = False
        self._moved_at = 0.0
        self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    def maybe_grant(self, claim: Claim, size: int) -> bool:
        """Extend a claim to ``size`` bytes, if it need not wait."""
        extra = size - claim.size
        if extra <= 0:
            return True
        self._admit()  # Waiting calls come first.
        others = self.backlog.total + self.claimed - claim.size
        if others >= self.budget and claim not in self._admitted:
            overdraft = self._overdraft + extra
            if size > self._modest_bytes_max or overdraft > self._overdraft_max:
                return False
            self._overdraft = overdraft
            claim.overdraft += extra
        claim.size = size
        self.claimed += extra
        return True

    def enqueue(self, claim: Claim, size: int, on_room: OnRoom) -> None:
        """Replace a claim's room with a place in the queue."""
        self.release(claim)
        loop = asyncio.get_running_loop()
        claim.on_room = on_room
        if self.waiting >= WAITING_MAX and claim.client in self._queues:
            loop.call_soon(_notify, claim, NO_ROOM)
            return
        if not self.waiting:
            self._moved_at = self._time()
        claim.wanted = size
        self.waiting += 1
        self._queues.setdefault(claim.client, OrderedDict())[claim] = None
        self._turns.setdefault(claim.client)
        if self._timer is None:
            self._timer = loop.call_later(0, self._check)

    def release(self, claim: Claim) -> None:
        if claim.wanted:
            self._dequeue(claim)
        self._admitted.discard(claim)
        self.claimed -= claim.size
        self._overdraft = max(self._overdraft - claim.overdraft, 0)
        claim.size = claim.overdraft = 0
        claim.on_room = None
        self.on_freed()

    def on_freed(self) -> None:
        """Admit waiting calls, once the caller has brought the backlog up to date."""
        if self.waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._admit_scheduled)

    def _admit_scheduled(self) -> None:
        self._is_scheduled = False
        self._admit()

    def _admit(self) -> None:
        while self.backlog.total + self.claimed < self.budget:
            self._overdraft = 0
            if not self.waiting or len(self._admitted) >= ADMITTED_MAX:
                return
            claim = next(iter(self._queues[self._next_client()]))
            claim.size = claim.wanted
            self._dequeue(claim)
            self.claimed += claim.size
            self._admitted.add(claim)
            self._moved_at = self._time()
            asyncio.get_running_loop().call_soon(_notify, claim, None)

    def _next_client(self) -> Hashable:
        """Return the connection whose turn it is (invariant 4)."""
        self._is_newest_next = not self._is_newest_next
        if self._is_newest_next:
            return next(reversed(self._queues))
        client = next(iter(self._turns))
        self._turns.move_to_end(client)
        return client

    def _dequeue(self, claim: Claim) -> None:
        claim.wanted = 0
        self.waiting -= 1
        queue = self._queues[claim.client]
        del queue[claim]
        if not queue:
            del self._queues[claim.client]
            del self._turns[claim.client]

    def _check(self) -> None:
        """Keep the queue moving (invariant 5)."""
        self._timer = None
        if not self.waiting:
            return
        self.backlog.evict_slow_clients()
        self._admit()
        if self.backlog.total < self.budget:
            self._moved_at = self._time()  # The delay is ours, not a client's.
        if self._time() - self._moved_at >= STUCK_S:
            for claim in [claim for queue in self._queues.values() for claim in queue]:
                _notify(claim, NO_ROOM)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CHECK_INTERVAL_S, self._check)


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
