"""The leader's view of one follower, including flow control.

        append accepted                 needs a compacted entry
PROBE -----------------> REPLICATE         (any) ------> SNAPSHOT
  ^                          |                              |
  +--- rejected, unreachable +                              |
  +------------- snapshot delivered or failed --------------+
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from enum import StrEnum

from revstore.errors import InvariantViolation


class ProgressState(StrEnum):
    PROBE = "probe"
    """The last matching entry is unknown: send one append at a time."""
    REPLICATE = "replicate"
    """The logs agree up to ``match``: pipeline appends until the window is full."""
    SNAPSHOT = "snapshot"
    """The follower needs compacted entries: pause until the snapshot is installed."""


_PROBE = ProgressState.PROBE
_REPLICATE = ProgressState.REPLICATE
_SNAPSHOT = ProgressState.SNAPSHOT


@dataclass(slots=True)
class Inflights:
    """Sliding window of unacknowledged append messages to one follower."""

    count_max: int
    bytes_max: int
    """The last message may exceed this limit, so that oversized ones can be sent."""
    _items: deque[tuple[int, int]] = field(default_factory=deque)
    """Last index and size of each message, in ascending order."""
    _bytes: int = 0

    def add(self, index: int, size: int) -> None:
        """Add a message whose last entry is ``index``."""
        if self.full():
            raise InvariantViolation("a message was added to a full window")
        if self._items and index <= self._items[-1][0]:
            raise InvariantViolation(f"index {index} is already in the window")
        self._items.append((index, size))
        self._bytes += size

    def free_up_to(self, index: int) -> None:
        """Free all messages up to and including the acknowledged index."""
        items = self._items
        while items and items[0][0] <= index:
            _, size = items.popleft()
            self._bytes -= size

    def full(self) -> bool:
        return len(self._items) >= self.count_max or self._bytes >= self.bytes_max

    def count(self) -> int:
        return len(self._items)

    def clear(self) -> None:
        self._items.clear()
        self._bytes = 0


@dataclass(slots=True, eq=False)
class Progress:
    """Progress of one follower, or of the leader itself."""

    next: int
    """Next index to send. Invariant: match < next."""
    inflights: Inflights
    learner: bool = False
    match: int = 0
    """Highest index acknowledged as durable. Within a term, it only decreases if the
    follower's log is replaced."""
    state: ProgressState = _PROBE
    pending_snapshot: int = 0
    """Index of the snapshot that was sent; valid in SNAPSHOT."""
    recent_active: bool = False
    """True if the follower has responded since the last quorum check."""
    active_until: int = 0
    """The tick at which the follower's last response is one election timeout old."""
    flow_paused: bool = False
    """True if appends must wait for a response; valid in PROBE and REPLICATE."""
    sent_commit: int = 0
    """Last commit index sent. Lowered when messages may have been lost."""
    checked_at: int = -1
    """The tick at which a heartbeat response last caused an append."""

    def reset(self, next: int) -> None:
        """Reset everything except ``learner``, for a new term or a new log."""
        self.match = 0
        self.next = next
        self.recent_active = False
        self.active_until = 0
        self.sent_commit = 0
        self._enter(_PROBE)

    def _enter(self, state: ProgressState) -> None:
        self.flow_paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    def become_probe(self) -> None:
        # Resume after the pending snapshot, if any. A follower that does not have it
        # rejects the append, which lowers ``next``.
        self.next = max(self.match, self.pending_snapshot) + 1
        self._enter(_PROBE)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        self._enter(_REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        self._enter(_SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size: int) -> None:
        """Record that ``count`` entries were sent, starting at ``next``."""
        if self.state is _REPLICATE:
            if count:
                # Assume that the entries arrive, so that the next append need not wait
                # for a round trip. A rejection undoes this (thesis, section 10.2.2).
                self.next += count
                self.inflights.add(self.next - 1, size)
            # Without a limit, appends would pile up on the way to a slow follower.
            self.flow_paused = self.inflights.full()
        elif self.state is _PROBE:
            if count:
                # ``next`` is a guess, so more entries could be sent in vain.
                self.flow_paused = True
        else:
            raise InvariantViolation("an append was sent while a snapshot was pending")

    def maybe_update(self, index: int) -> bool:
        """Record an acknowledged index; return True if it is new."""
        # Responses can arrive twice, or out of order.
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        self.flow_paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Handle a rejected append; return False if the rejection is stale.

        ``hint`` is the highest index at which the logs may match.
        """
        if self.state is _REPLICATE:
            # The follower has acknowledged this entry in the meantime.
            if rejected <= self.match:
                return False
            self.next = self.match + 1
            self.sent_commit = min(self.sent_commit, self.next - 1)
            return True
        if self.next - 1 != rejected:
            # Probes are sent one at a time, so this is the response to an earlier one.
            return False
        # Never resend acknowledged entries.
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.flow_paused = False
        return True

    def can_bump_commit(self, index: int) -> bool:
        """Return True if ``index`` can advance the follower's commit index."""
        return index > self.sent_commit and self.sent_commit < self.next - 1
