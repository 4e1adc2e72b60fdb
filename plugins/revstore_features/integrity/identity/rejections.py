"""Keeps a member running when only a peer's ``--force-new-cluster`` has removed it.

A member *rejects* a peer that it has removed: it refuses that peer's connections. The
rejected peer then stops (``Removal``), even if the removal is not in its own log. That
is right after 'member remove', but not here:

1. A is cut off from B and C, which have a quorum and go on serving.
2. An operator restarts A with ``--force-new-cluster``, so A removes B and C.
3. The network recovers, and A rejects B and C.
4. If they believed A, both would stop, and their clients would have an outage.

So a rejected member requests the peer's status (``forced_recovery`` does that), and uses
the first row that matches:

    the peer                                                its rejection
    ------------------------------------------------------  --------------------------
    reports that it has removed us by force                 is ignored
    does not respond, or was once connected to our process  is ignored if our cluster
                                                            still works (``_verify``)
    otherwise                                               counts

The second row is for an A that cannot tell us about the flag. If A was connected to us,
we were running, so a 'member remove' should have reached our log too. If it never was,
we may simply have been removed while we were down.

In the first row, ``forced_recovery`` may still stop the member, for its own reasons.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from revstore.common import logs
from revstore.errors import ApiError
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.replica import Replica

LOG = logs.get(__name__)

REMINDER_S = 60.0
"""Interval at which a split brain is logged again."""


class Rejections:
    """Tells ``Removal`` which peers' rejections to ignore."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._removal = replica.membership.removal
        self._ignored: dict[int, set[int]] = {}
        """For each peer that was forced into a new cluster, that cluster's members."""
        self._once_connected: set[int] = set()
        """The peers that this process has had a connection to."""
        self._remind_at = -inf

    @property
    def unconfirmed(self) -> frozenset[int]:
        """The peers that reject this member, although its log shows no removal.

        Those that are ignored already are left out.
        """
        return self._removal.hearsay

    @property
    def is_ignoring_any(self) -> bool:
        return bool(self._ignored)

    def on_connected(self, peers: Collection[int]) -> None:
        self._once_connected.update(peers)

    def on_status(self, peer: PeerStatus) -> None:
        """Begin or end ignoring a peer's rejections, according to its status."""
        own_id = self._replica.member_id
        recovery = peer.find_recovery_without(own_id)
        if recovery is not None:
            # If D has since joined A, it rejects B and C too. So ignore all of A's
            # members, except B and C themselves: A lists them until it has replayed its
            # log.
            its_members = {member.id for member in peer.members} - recovery.removed
            self._set_ignored(peer.member_id, its_members)
        elif peer.lists(own_id) or peer.member_id not in self._once_connected:
            # The peer is in our cluster, or has removed us in the ordinary way. For any
            # other peer, the result of ``_verify`` stands.
            self._set_ignored(peer.member_id, set())

    def verify_doubtful(self, responded: Collection[int]) -> None:
        """Check the rejections in the table's second row."""
        for peer in self.unconfirmed:
            if peer in self._once_connected or peer not in responded:
                self._verify(peer)

    def _verify(self, peer: int) -> None:
        """Ignore a peer's rejection if our own cluster has not removed this member."""
        replica = self._replica

        # A linearizable read waits for all committed entries. If none of them has
        # removed us, the peer must be in a cluster of its own.
        def on_read(error: ApiError | None) -> None:
            if error is None and peer in self.unconfirmed:
                self._set_ignored(peer, {peer})
                self.report_split(peer)

        # A read alone is not enough. Suppose that A was forced because B and C were
        # down. They return, A rejects them, and a second later they elect a leader.
        # Their reads now succeed, yet they must stop. So a member tries the read only
        # if it has had a leader for longer than it has been rejected.
        if replica.leadership.majority_s() > self._removal.waited_s():
            replica.read(on_read)
            replica.shell.request_pump()  # Sends the queued read.

    def _set_ignored(self, peer: int, members: set[int]) -> None:
        """Ignore the members of a peer's new cluster; an empty set ends that."""
        self._ignored.pop(peer, None)
        if members:
            self._ignored[peer] = members
        self._removal.disregard(set().union(*self._ignored.values()))

    def report_split(self, peer: int) -> None:
        """Log that a peer's new cluster and ours both take writes."""
        now = self._replica.clock.now()
        if now >= self._remind_at:
            self._remind_at = now + REMINDER_S
            LOG.error(
                "a member was forced into a cluster of its own while this one had a "
                "majority, so both take writes. To keep this cluster, stop that member, "
                "and replace it with an empty one; to keep the other, stop all of these",
                member=f"{peer:x}",
            )
