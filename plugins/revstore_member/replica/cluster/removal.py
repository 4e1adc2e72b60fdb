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

from revstore.common import logs
from revstore_member.replica.shared_state import ReplicaView

LOG = logs.get(__name__)

WAIT_TIMEOUTS = 5
"""Number of election timeouts after which one rejection is enough. A voter that missed
the removal will campaign within two timeouts and learn of it from the responses."""


class Removal:
    """Tracks this member's removal and whether the applied membership is durable."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self.last_change_index = 0
        self._removed_at: float | None = None
        self._has_applied = False
        self._rejections: set[int] = set()
        self._disregarded: set[int] = set()

    @property
    def durable(self) -> bool:
        """True if the applied membership would survive a power failure."""
        return self._replica.store.durable_index >= self.last_change_index

    @property
    def hearsay(self) -> frozenset[int]:
        """The peers that reject this member, unless it has applied its removal."""
        return frozenset(() if self._has_applied else self._rejections)

    def waited_s(self) -> float:
        """Return the time since this member first heard of its removal."""
        now = self._replica.clock.now()
        return 0.0 if self._removed_at is None else now - self._removed_at

    def rejects(self, member: int) -> bool:
        """Return whether a peer is durably removed, and its vote no longer needed."""
        cluster = self._replica.cluster
        if not cluster.is_removed(member) or not self.durable:
            return False
        return all(member != voter.ID for voter in cluster.leaving())

    def on_removed(self) -> None:
        """Record that this member has applied its removal."""
        self._has_applied = True
        self._begin()

    def _begin(self) -> None:
        replica = self._replica
        if not replica.removed:
            replica.removed = True
            self._removed_at = replica.clock.now()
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
            self._replica.removed = False
            self._removed_at = None

    def tick(self, now: float) -> None:
        """Stop if this member is no longer needed."""
        replica = self._replica
        if self._removed_at is None or replica.stopped:
            return
        voters = replica.consensus.status().conf_state.voters
        rejections = self._rejections
        if replica.cluster.is_removed(replica.member_id):
            # This member has applied its removal, so it knows the new voters. Only
            # their rejections count.
            rejections = rejections.intersection(voters)
        wait = WAIT_TIMEOUTS * replica.settings.election_timeout_s
        timed_out = now >= self._removed_at + wait
        if len(rejections) > len(voters) // 2 or (
            timed_out and (rejections or not voters)
        ):
            self.complete()

    def complete(self) -> None:
        """Stop as a removed member that the others no longer need."""
        self._replica.removed = True
        self._replica.events.removal_completed.notify()
        self._replica.stop()
