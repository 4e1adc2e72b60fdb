"""Decides when a removed member can stop.

The remaining members may not know yet that the removal is committed, or may forget it
in a power failure. Until they know, they use the old configuration and may need the
removed member for a quorum. (etcd simply stops it after one second.)

A member rejects a removed peer only once the removal is durable locally, so the peer
can stop when a majority of the new voters have rejected it. After a timeout, a single
rejection is enough, because that voter can inform the others.

A peer that was forced into a new cluster rejects its former peers too;
the integrity feature decides whether that counts.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore.common import logs
from revstore.interfaces.consensus import Consensus
from revstore.interfaces.ports import Clock
from revstore_member.replica.components import Events
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

WAIT_TIMEOUTS = 5
"""Number of election timeouts after which one rejection is enough. A voter that missed
the removal will campaign within two timeouts and learn of it from the responses."""


class Removal:
    """Tracks this member's removal and whether the applied membership is durable."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        clock: Clock,
        store: Store,
        cluster: ClusterState,
        consensus: Consensus,
        events: Events,
        lifecycle: Lifecycle,
        stop: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._clock = clock
        self._store = store
        self._cluster = cluster
        self._consensus = consensus
        self._events = events
        self._lifecycle = lifecycle
        self._stop = stop
        self._last_change_index = 0
        self.is_removed = False
        """True if this member was removed from its cluster, or a peer says so."""
        self._removed_at: float | None = None
        self._has_applied = False
        self._rejections: set[int] = set()
        self._disregarded: set[int] = set()

    @property
    def durable(self) -> bool:
        """True if the applied membership would survive a power failure."""
        return self._store.flushes.durable_index >= self._last_change_index

    @property
    def hearsay(self) -> frozenset[int]:
        """The peers that reject this member, unless it has applied its removal."""
        return frozenset(() if self._has_applied else self._rejections)

    def waited_s(self) -> float:
        """Return the time since this member first heard of its removal."""
        now = self._clock.now()
        return 0.0 if self._removed_at is None else now - self._removed_at

    def rejects(self, member: int) -> bool:
        """Return whether a peer is durably removed, and its vote no longer needed."""
        cluster = self._cluster
        if not cluster.is_removed(member) or not self.durable:
            return False
        return all(member != voter.ID for voter in cluster.leaving())

    def on_change_applied(self, index: int) -> None:
        """Record the index of a membership change."""
        self._last_change_index = index

    def on_removed(self) -> None:
        """Record that this member has applied its removal."""
        self._has_applied = True
        self._begin()

    def _begin(self) -> None:
        if not self.is_removed:
            self.is_removed = True
            self._removed_at = self._clock.now()
            LOG.warn("this member was removed from the cluster and will stop")

    def on_rejected(self, member: int) -> None:
        """Record that a peer has rejected this member as removed."""
        if member not in self._disregarded:
            self._rejections.add(member)
            self._begin()

    def disregard(self, members: set[int]) -> None:
        """Let the past and future rejections of exactly these members have no effect."""
        self._disregarded = members
        self._rejections -= members
        if not (self._rejections or self._has_applied):
            self.is_removed = False
            self._removed_at = None

    def tick(self, now: float) -> None:
        """Stop if this member is no longer needed."""
        if self._removed_at is None or self._lifecycle.stopped:
            return
        voters = self._consensus.status().conf_state.voters
        rejections = self._rejections
        if self._cluster.is_removed(self._member_id):
            # This member has applied its removal, so it knows the new voters. Only
            # their rejections count.
            rejections = rejections.intersection(voters)
        wait = WAIT_TIMEOUTS * self._settings.election_timeout_s
        timed_out = now >= self._removed_at + wait
        if len(rejections) > len(voters) // 2 or (
            timed_out and (rejections or not voters)
        ):
            self.complete()

    def complete(self) -> None:
        """Stop as a removed member that the others no longer need."""
        self.is_removed = True
        self._events.removal_completed.notify()
        self._stop()
