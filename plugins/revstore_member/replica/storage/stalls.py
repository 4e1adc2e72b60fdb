"""Detects storage that has stopped making progress, and keeps it from leading.

Heartbeats do not wait for the disk, so consensus alone would keep a stalled leader in
office forever. See docs/design/stalls.md. The rules use only the consensus contract:

1. A stalled leader hands over, provided that the others can do better without it.
2. A stalled follower refuses a handover, and its election timer runs slowly. It only
   campaigns after the healthy members have had their turn.
3. Leases do not age while the leader is stalled.

An outvoted member (``set_outvoted``) is kept from leading by the same rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from revstore.common import logs
from revstore.interfaces.consensus import Message, MessageType
from revstore_member.replica.cluster.leadership import Leadership
from revstore_member.replica.shared_state import ReplicaView
from revstore_member.replica.storage.applier import Applier
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.replica.storage.log_appender import LogAppender

LOG = logs.get(__name__)

LOG_TIMEOUTS = 1
"""Election timeouts without a completed sync, after which the log is stalled."""
APPLY_TIMEOUTS = 2
"""The same for committed entries that wait for a flush to make room."""
LATE_TICKS = 2
"""After this many ticks without a completed sync, nothing waits for it by choice."""
SLOWDOWN = 3
"""The divisor of a stalled follower's tick rate; timeouts vary by a factor of two."""
RETRY_TIMEOUTS_MAX = 16
"""Longest pause between two handovers. Writes wait during each attempt."""


class Part(StrEnum):
    """The work that can stall."""

    LOG = "log"
    APPLY = "apply"
    FLUSH = "flush"


DESCRIPTIONS = {
    Part.LOG: "the write-ahead log is not being synced",
    Part.APPLY: "entries are waiting for the backend",
    Part.FLUSH: "a backend flush is not finishing",
}


class Stalls:
    """Watches a member's storage. It counts ticks, so a pause is not a stall."""

    def __init__(
        self,
        replica: ReplicaView,
        log_appender: LogAppender,
        flusher: Flusher,
        applier: Applier,
        leadership: Leadership,
    ) -> None:
        self._replica = replica
        self._log_appender = log_appender
        self._flusher = flusher
        self._applier = applier
        self._leadership = leadership
        settings = replica.settings
        self._limits_s = {
            Part.LOG: LOG_TIMEOUTS * settings.election_timeout_s,
            Part.APPLY: APPLY_TIMEOUTS * settings.election_timeout_s,
            # No request waits for a flush, and a large one takes seconds.
            Part.FLUSH: settings.request_timeout_s,
        }
        self._ticks = 0
        self._waits: dict[Part, tuple[int, int]] = {}
        """For each busy part, its position and the tick at which it got there."""
        self.part: Part | None = None
        """The stalled part, or the most urgent of several."""
        self.count = 0
        """The number of stalls so far."""
        self.is_unfit = False
        """True while this member should not lead: it is stalled or outvoted."""
        self.is_muted = False
        """True while this leader sends nothing, so that the others elect a new one."""
        self._attempts = 0
        self._retry_at = 0.0

    def is_stalled(self, part: Part) -> bool:
        """Return whether a part has been without progress for too long."""
        waited_s = self._waited_ticks(part) * self._replica.settings.heartbeat_s
        return waited_s >= self._limits_s[part]

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message during a stall (rule 2)."""
        return message.type is not MessageType.TIMEOUT_NOW

    def unmuted(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Return what a muted leader still sends: consensus awaits a SNAP's outcome."""
        return [message for message in messages if message.type is MessageType.SNAP]

    def skips_tick(self) -> bool:
        """Return whether consensus must miss the current tick (rule 2)."""
        is_slowed = self.is_unfit and not self._replica.is_leader
        return is_slowed and self._ticks % SLOWDOWN != 0

    def tick(self, now: float) -> None:
        """Look for progress, and act on a stall."""
        replica = self._replica
        self._ticks += 1
        self._observe()
        self._log_appender.is_late = self._waited_ticks(Part.LOG) >= LATE_TICKS
        self._set_part(next(filter(self.is_stalled, self._waits), None))
        self.is_unfit = self.part is not None or bool(replica.outvoted)
        if not self.is_unfit or not replica.is_leader:
            self.is_muted, self._attempts, self._retry_at = False, 0, now
            return
        if self.part is not Part.FLUSH:
            # Rule 3. A holder that is waiting for a write may not get to renew.
            replica.lessor.clock.hold()
        if now >= self._retry_at and not self.is_muted:
            self._hand_over(now)

    def _observe(self) -> None:
        replica, positions = self._replica, {}
        if not self._log_appender.idle:
            positions[Part.LOG] = self._log_appender.synced
        if not replica.installing:
            if self._applier.entries and replica.store.overloaded():
                positions[Part.APPLY] = replica.applied
            if self._flusher.running:
                positions[Part.FLUSH] = self._flusher.started
        previous, self._waits = self._waits, {}
        for part, position in positions.items():
            is_same = part in previous and previous[part][0] == position
            self._waits[part] = previous[part] if is_same else (position, self._ticks)

    def _waited_ticks(self, part: Part) -> int:
        return self._ticks - self._waits[part][1] if part in self._waits else 0

    def _set_part(self, part: Part | None) -> None:
        if part is self.part:
            return
        self.count += self.part is None
        self.part = part
        self._replica.stall = "" if part is None else DESCRIPTIONS[part]
        if part is None:
            LOG.info("storage has recovered")
        else:
            LOG.warn("storage has stalled; check the disk", reason=DESCRIPTIONS[part])

    def _hand_over(self, now: float) -> None:
        """Rule 1."""
        replica = self._replica
        if not (successors := self._able_successors()):
            return
        reason = replica.outvoted or "storage has stalled"
        if not replica.consensus.capabilities.transfer_leader:
            LOG.warn(f"giving up leadership because {reason}")
            self.is_muted = True
            return
        # A successor refuses if it has stalled too, so try them in turn.
        target = successors[self._attempts % len(successors)]
        timeouts = min(2**self._attempts, RETRY_TIMEOUTS_MAX)
        self._retry_at = now + timeouts * replica.settings.election_timeout_s
        self._attempts += 1
        LOG.warn(f"handing over because {reason}", to=f"{target:x}")
        self._leadership.hand_over(target)

    def _able_successors(self) -> list[int]:
        """Return the members that could lead, or none if an election would fail."""
        replica = self._replica
        # If the others have not stored what we cannot apply, they are no better off.
        index = 0 if self.part in (None, Part.FLUSH) else replica.applied + 1
        successors = self._leadership.successors(index)
        if replica.has_external_log:
            return successors
        voters = replica.consensus.status().conf_state.voters
        votes = len(successors) + (self.part is not Part.LOG)  # A vote must be synced.
        return successors if votes > len(voters) // 2 else []
