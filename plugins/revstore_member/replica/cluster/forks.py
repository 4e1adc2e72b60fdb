"""Ignores members that have this cluster's IDs, but a different log history (a fork).

Raft assumes that two entries with the same index and term are equal, so it would merge
the two histories without noticing. A fork has one of two causes:

1. A majority *starts over* without this member. While C is down, A and B are emptied,
   or restored from the backup that the cluster first started from. They get the same
   cluster ID and member IDs as before, elect A, and write a new entry 10 in term 2. C
   returns with the old entry 10 of term 2, which Raft would take for A's. But each log
   has an ID too, which its member *publishes* in the member list (``damage.log_ids``).
   C's list has the ID of A's old log, and A's heartbeats carry that of the new one.
2. This member starts with ``--force-new-cluster``, which removes its peers without
   their knowledge. If they are still running, they continue the old history.
"""

from __future__ import annotations

from revstore.common import logs
from revstore.interfaces.consensus import Message
from revstore_member.replica.components import Component
from revstore_member.replica.damage.log_ids import matches_published
from revstore_member.replica.damage.rebuild import REPLICATION_TYPES
from revstore_member.replica.member_state import ApplyProgress
from revstore_member.state.apply.cluster import ClusterState

LOG = logs.get(__name__)


class Forks(Component):
    """Drops the messages of a fork before consensus sees them."""

    def __init__(
        self, cluster: ClusterState, progress: ApplyProgress, forced_index: int
    ) -> None:
        """``forced_index`` is 0, unless this start has ``--force-new-cluster``.

        It is then the index of the last entry that the flag has appended to the log.
        """
        self._cluster = cluster
        self._progress = progress
        self._checked_log_ids: dict[int, int] = {}
        """The log ID that each member sent last, if it needs no further check."""
        self._started_over: set[int] = set()
        """The members whose log ID differs from the member list (cause 1)."""
        self._reported: set[int] = set()
        """Those among them that have been logged."""
        self._forced_index = forced_index
        """Reset to 0 once ``_forced_out`` is known."""
        self._forced_out: frozenset[int] = frozenset()
        """The members that ``--force-new-cluster`` has removed (cause 2)."""

    @property
    def is_forcing(self) -> bool:
        """True until this member has applied the removals of ``--force-new-cluster``.

        Until then, its member list still has the former peers. Code that needs to know
        whether the member is alone, such as ``identity.copies``, must wait.
        """
        return self._progress.applied < self._forced_index

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message. Raises: StorageError."""
        sender = message.sender
        # Cause 2. The transport rejects removed members too, but only after a grace
        # period. Until then, a higher term from one of them would depose this member.
        if self._forced_index:
            if self.is_forcing:
                return False  # The flag removes every other member.
            self._forced_out = frozenset(self._cluster.removed())
            self._forced_index = 0
        # Cause 1. Heartbeats and the messages of an election have the sender's log ID
        # in their ``vote`` field. The others have 0 there.
        log_id = message.vote
        if log_id and log_id != self._checked_log_ids.get(sender):
            self._check_log_id(sender, log_id)
        # Drop only a leader's messages. A follower that has started over cannot change
        # our log. It finds its former log ID in the entries that it receives, and stops
        # (``check_log_not_lost``).
        if sender in self._started_over and message.type in REPLICATION_TYPES:
            self._report(sender)
            return False
        return sender not in self._forced_out

    def _check_log_id(self, member: int, log_id: int) -> None:
        cluster = self._cluster
        known = cluster.member(member)
        if known is not None and known.member_attributes.log_id:
            self._checked_log_ids[member] = log_id
        else:
            # We have yet to apply the entry that publishes this member's log ID. Until
            # then, any ID matches, so check again at the next message.
            self._checked_log_ids.pop(member, None)
        # A member that repairs itself gets a new log too, but is no fork: it refills
        # that log from this cluster. Its new log ID is marked, and always matches.
        if matches_published(cluster, member, log_id):
            self._started_over.discard(member)
        else:
            self._started_over.add(member)

    def _report(self, leader: int) -> None:
        if leader not in self._reported:
            self._reported.add(leader)
            LOG.error(
                "refusing a leader that was restored or emptied without this member. To "
                "keep the leader's data, start this member with an empty data directory "
                "and --initial-cluster-state existing; to keep this member's, stop the "
                "others and start it with --force-new-cluster",
                member=f"{leader:x}",
            )
