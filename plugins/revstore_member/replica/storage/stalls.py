"""Detects storage that has stopped making progress, and keeps that member from leading.

Heartbeats do not wait for the disk, so Raft alone would never replace a leader whose
disk hangs. See docs/design/stalls.md. The rules work with any consensus plugin:

1. A stalled leader transfers leadership, if the others can make progress without it.
2. A stalled follower rejects such a transfer, and its election timer runs slowly, so
   that a healthy member campaigns first.
3. Leases do not age while the leader is stalled.

The same rules apply to a member whose data differs from the majority's
(``Replica.set_data_mismatch``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import StrEnum

from revstore.common import logs
from revstore.interfaces.consensus import Consensus, Message, MessageType
from revstore_member.replica.cluster.leadership import Leadership
from revstore_member.replica.components import Component
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.storage.applier import Applier
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

LOG_TIMEOUTS = 1
"""Election timeouts without a completed sync, after which the log is stalled."""
APPLY_TIMEOUTS = 2
"""The same for committed entries that wait for a flush to make room."""
SLOWDOWN = 3
"""A stalled follower uses one tick in this many. Election timeouts vary by a factor of
two, so even its shortest one is longer than those of the healthy members."""
RETRY_TIMEOUTS_MAX = 16
"""Longest back-off between two transfers, in election timeouts. Each blocks writes."""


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


class Stalls(Component):
    """Watches a member's storage. It counts ticks, so a paused process is no stall."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        store: Store,
        lessor: Lessor,
        consensus: Consensus,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        data_mismatch: Callable[[], str],
        log_appender: LogAppender,
        flusher: Flusher,
        applier: Applier,
        leadership: Leadership,
    ) -> None:
        self._settings = settings
        self._store = store
        self._lessor = lessor
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._data_mismatch = data_mismatch
        self._log_appender = log_appender
        self._flusher = flusher
        self._applier = applier
        self._leadership = leadership
        self._limits_s = {
            Part.LOG: LOG_TIMEOUTS * settings.election_timeout_s,
            Part.APPLY: APPLY_TIMEOUTS * settings.election_timeout_s,
            # No request waits for a flush, and a large one takes seconds.
            Part.FLUSH: settings.request_timeout_s,
        }
        self._ticks = 0
        self._waits: dict[Part, tuple[int, int]] = {}
        """For each busy part, a counter of its progress and the tick of its last change."""
        self.part: Part | None = None
        """The stalled part, or the most urgent of several."""
        self.count = 0
        """The number of stalls so far."""
        self.is_unfit = False
        """True while this member should not lead: it is stalled, or its data differs."""
        self.is_muted = False
        """True while this leader sends nothing, so that the others elect a new one."""
        self._attempts = 0
        self._retry_at = 0.0

    @property
    def description(self) -> str:
        """The stall in words, or "" if there is none."""
        return "" if self.part is None else DESCRIPTIONS[self.part]

    def is_stalled(self, part: Part) -> bool:
        """Return whether a part has been without progress for too long."""
        waited_s = self._waited_ticks(part) * self._settings.heartbeat_s
        return waited_s >= self._limits_s[part]

    def admits(self, message: Message) -> bool:
        """Reject a leadership transfer while this member should not lead (rule 2)."""
        return not self.is_unfit or message.type is not MessageType.TIMEOUT_NOW

    def unmuted(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Return the SNAP messages, because consensus waits for the outcome of each."""
        return [message for message in messages if message.type is MessageType.SNAP]

    def skips_tick(self) -> bool:
        """Return whether consensus must miss the current tick (rule 2)."""
        is_slowed = self.is_unfit and not self._view.is_leader
        return is_slowed and self._ticks % SLOWDOWN != 0

    def before_tick(self, now: float) -> None:
        """Look for progress, and act on a stall."""
        self._ticks += 1
        self._observe()
        self._set_part(next(filter(self.is_stalled, self._waits), None))
        self.is_unfit = self.part is not None or bool(self._data_mismatch())
        if not self.is_unfit or not self._view.is_leader:
            self.is_muted, self._attempts, self._retry_at = False, 0, now
            return
        if self.part is not Part.FLUSH:
            # Rule 3. A client that is blocked on a write may be unable to renew.
            self._lessor.clock.hold()
        if now >= self._retry_at and not self.is_muted:
            self._hand_over(now)

    def _observe(self) -> None:
        positions = {}
        if not self._log_appender.idle:
            positions[Part.LOG] = self._log_appender.synced
        if not self._lifecycle.installing:
            if self._applier.entries and self._store.flushes.overloaded():
                positions[Part.APPLY] = self._progress.applied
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
        if part is None:
            LOG.info("storage has recovered")
        else:
            LOG.warn("storage has stalled; check the disk", reason=DESCRIPTIONS[part])

    def _hand_over(self, now: float) -> None:
        """Transfer leadership, or else go silent so that the others elect (rule 1)."""
        if not (successors := self._able_successors()):
            return
        reason = self._data_mismatch() or "storage has stalled"
        if not self._consensus.capabilities.transfer_leader:
            LOG.warn(f"giving up leadership because {reason}")
            self.is_muted = True
            return
        # A successor refuses if it has stalled too, so try them in turn.
        target = successors[self._attempts % len(successors)]
        timeouts = min(2**self._attempts, RETRY_TIMEOUTS_MAX)
        self._retry_at = now + timeouts * self._settings.election_timeout_s
        self._attempts += 1
        LOG.warn(f"handing over because {reason}", to=f"{target:x}")
        self._leadership.hand_over(target)

    def _able_successors(self) -> list[int]:
        """Return the members that could lead, or none if an election would fail."""
        # A successor must have the entry that blocks us, or its disk is stuck as well.
        index = 0 if self.part in (None, Part.FLUSH) else self._progress.applied + 1
        successors = self._leadership.successors(index)
        if self._consensus.capabilities.external_log:
            return successors
        voters = self._consensus.status().conf_state.voters
        votes = len(successors) + (self.part is not Part.LOG)  # A vote must be synced.
        return successors if votes > len(voters) // 2 else []
