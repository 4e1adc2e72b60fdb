"""Holds writes back while this member or a peer makes room for them.

A member checks only its own space before it proposes a write, but every member applies
it. So one that is past its limit asks its peers to wait too. It must repeat that at each
tick, so that the writes go on if it dies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.ports import Clock
from revstore_member.replica.member_state import MemberSummary
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.quota import Space
from revstore_member.state.requests import OnResponse

HOLD_WRITES = "HoldWrites"
HOLD_TICKS = 3
WAITING_BYTES_MAX = 256 << 20
CALL_BYTES = 1024
"""About the memory of a waiting call, besides its request."""


class Write(NamedTuple):
    """A write that has no room yet."""

    size: int
    """The room that it needs."""
    request_bytes: int
    retry: Callable[[], None]
    fail: Callable[[ApiError], None]
    is_canceled: Callable[[], bool]


class WaitingWrites:
    """The queue, oldest write first."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        clock: Clock,
        space: Space,
        members: MemberSummary,
        connectivity: Connectivity,
        calls: PeerCalls,
    ) -> None:
        self._hold_s = HOLD_TICKS * settings.heartbeat_s
        self._member_id = member_id
        self._clock = clock
        self._space = space
        self._members = members
        self._connectivity = connectivity
        self._calls = calls
        self._writes: deque[Write] = deque()
        self._memory_bytes = 0
        self._held_until: float | None = None
        """Set while a peer makes room."""
        self._is_blocked = False
        """True if a new write must queue, even though it may fit."""
        if settings.when_full == "compact":
            calls.serve(HOLD_WRITES, self._on_hold)

    def __len__(self) -> int:
        return len(self._writes)

    def has_space(self, size: int) -> bool:
        """Like ``Space.has_space``, but a write does not overtake those that wait."""
        return not self._is_blocked and self._space.has_space(size)

    @property
    def need(self) -> int:
        """The room for the next write, or 0 if none waits."""
        return self._writes[0].size if self._writes else 0

    def add(self, write: Write) -> None:
        if self._writes and self._memory_bytes > WAITING_BYTES_MAX:
            write.fail(errors.TOO_MANY_REQUESTS.fresh())
            return
        self._writes.append(write)
        self._memory_bytes += write.request_bytes + CALL_BYTES
        self._is_blocked = True

    def pop(self) -> Write:
        write = self._writes.popleft()
        self._memory_bytes -= write.request_bytes + CALL_BYTES
        return write

    def release(self) -> None:
        """Retry as many writes as fit together, unless a peer holds them."""
        if self._held_until is not None and self._clock.now() < self._held_until:
            return
        self._held_until = None
        released_bytes = 0
        while self._writes:
            write = self._writes[0]
            if write.is_canceled():
                self.pop().fail(errors.TIMEOUT.fresh())
                continue
            released_bytes += write.size
            if not self._space.has_space(released_bytes):
                break
            self._is_blocked = False
            self.pop().retry()
        self._is_blocked = bool(self._writes)

    def fail_all(self, error: ApiError) -> None:
        while self._writes:
            self.pop().fail(error.fresh())

    def hold_peers(self) -> None:
        """Make the other members' writes wait for the next few ticks."""
        links = self._connectivity.links
        if links is None or links.speaks_etcd:  # That protocol has no such call.
            return
        for member in self._members.member_ids:
            if member != self._member_id:
                self._calls.call(member, HOLD_WRITES, b"", self._hold_s, lambda _: None)

    def _on_hold(self, sender: int, body: bytes, respond: OnResponse) -> None:
        self._held_until = self._clock.now() + self._hold_s
        self._is_blocked = True
        respond(b"")
