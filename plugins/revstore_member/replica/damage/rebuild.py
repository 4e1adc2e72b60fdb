"""Lets a member that has lost its log catch up again, under its old member ID.

In etcd, such a member must be removed, and added with a new ID. It has forgotten its
term, its vote and the entries that it acknowledged, while its peers still rely on them.
Here it keeps its ID, and holds back until what it has forgotten no longer matters. This
is a *rebuild*:

1. The member starts with an empty log. Every log has an ID, so this one has a new ID.
2. It drops all Raft messages. When a leader contacts it, it sends that leader the ID.
3. The leader proposes an entry that records the ID in the member list. This entry is
   the *fence*: all that the member did with its old log came before it.
4. The other members commit the fence, and the leader confirms that to the member.
5. The member now accepts entries or a snapshot, like any follower that is behind.
6. It applies the fence, and from then on votes and campaigns again.

``Rebuild.admits`` shows what would go wrong without each wait. The leader's side, steps
3 and 4, is in ``rebuild_service``.

A member that restarts before step 6 begins again at step 2. It needs no extra state for
that: the new ID has a special prefix, and the member list does not have that ID yet.
"""

from __future__ import annotations

from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus, Message, MessageType
from revstore.types import ApplyResult
from revstore_member.replica.damage.log_ids import is_rebuilding, make_publication
from revstore_member.replica.damage.rebuild_service import (
    FENCE,
    UINT64,
    make_disarm_request,
)
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

REPLICATION_TYPES = frozenset(
    {MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP}
)
"""The messages by which a leader replicates its log."""
VOTE_TYPES = frozenset(
    {
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
    }
)
"""The messages of an election. The replica checks the log ID that they carry."""
WARN_TIMEOUTS = 30
"""Election timeouts without a fence between warnings."""


class Rebuild:
    """The side of the member that has lost its log."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        log_id: int,
        shell: Shell,
        store: Store,
        cluster: ClusterState,
        alarms: Alarms,
        consensus: Consensus,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        connectivity: Connectivity,
        calls: PeerCalls,
        proposer: Proposer,
        flusher: Flusher,
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._log_id = log_id
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._cluster = cluster
        self._alarms = alarms
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._connectivity = connectivity
        self._calls = calls
        self._proposer = proposer
        self._flusher = flusher
        self.active = is_rebuilding(cluster, member_id, log_id)
        """True until step 6.

        Meanwhile, the replica passes each message through ``admits``. It also does not
        tick consensus, so the member never campaigns.
        """
        self._end_index = 0
        """The applied index at step 6."""
        self._fence_term: int | None = None
        """The term of the leader that has confirmed the fence; None before step 4."""
        self._fence_index: int | None = None if self.active else 0
        """Once the member has applied this index, it has applied the fence.

        It is None before step 4, and 0 if this process started after step 6.
        """
        self._is_requesting = False
        """True while a request for the fence is pending, or pauses after a failure."""
        self._is_proposing = False
        self._warn_at = self._clock.now() + self._warn_interval_s()

    @property
    def is_durable(self) -> bool:
        """True if the rebuild is over, and the backend has that fact on disk.

        Before that, a power failure could send the member back to step 2, so
        ``--auto-membership`` does not count it as healthy.
        """
        return not self.active and self._store.flushes.durable_index >= self._end_index

    def admits(self, message: Message) -> bool:
        """Return whether Raft may see a message, during a rebuild.

        Each rule prevents a failure in this cluster of A, B and C:

        - A leads in term 4, and is cut off. It appends an entry 10 to its own log.
        - B wins term 5 with C's vote. It commits a different entry 10, on B and C.
        - C loses its log, and with it that entry and all knowledge of term 5.
        """
        # Take no part in elections. Otherwise, C's empty log would let it vote
        # for A, which would overwrite the committed entry 10. B puts the fence after
        # entry 10, so C has that entry again by the time that it votes.
        if message.type not in REPLICATION_TYPES:
            return False
        # Acknowledge nothing until a leader has committed the fence without us.
        # Otherwise, A could reach C first, and commit its own entry 10 on A and C. But
        # for the fence, A needs B, which remembers term 5 and rejects it.
        #
        # In general, every quorum includes another member that has the fence. So the
        # rule also stops a candidate that still counts a vote from C's old log. Its
        # campaign began before the fence existed, so that member refuses it a vote.
        if self._fence_term is None or self._is_overestimated(message):
            self._request_fence(message.sender)
            return False
        # Ignore leaders from before the confirmation. B has confirmed the fence,
        # but C's Raft has seen no message yet, and would accept a delayed one from A.
        # C would then have A's entry 10, where B may believe that it has B's.
        return message.term >= self._fence_term

    def _is_overestimated(self, message: Message) -> bool:
        """Return whether the leader believes that we have entries that we lack.

        C acknowledged entry 10 just before it lost its log, and that response reaches B
        only after the fence. B would now never send entry 10. Its heartbeats reveal the
        mistake, since they commit only what B believes that C has. Asking for the fence
        again corrects it: with each confirmation, B resets its match index for C.
        """
        return (
            message.type is MessageType.HEARTBEAT
            and message.commit > self._consensus.status().last_index
        )

    def tick(self) -> None:
        """Act on the log ID that the member list has for this member.

        The first row that matches applies:

            finding                                     action
            ------------------------------------------  ------------------------------
            the list has the new ID                     end the rebuild, if it is active
            no leader has confirmed the fence           warn from time to time
            the fence is applied, but was overwritten   record the new ID again
            otherwise                                   wait for the fence to arrive
        """
        if self._lifecycle.installing:
            return
        if not is_rebuilding(self._cluster, self._member_id, self._log_id):
            if self.active:
                self._finish()
        elif self._fence_index is None:
            self._warn_if_due()
        elif self._progress.applied >= self._fence_index:
            self._record_id_again()

    def clear_alarm(self) -> None:
        """Clear this member's CORRUPT alarm. A server calls this after any repair.

        The alarm was about the replaced data. After a rebuild, the leader has cleared it
        already. A repair that replaces only the backend does not involve the leader.
        """
        if disarm := make_disarm_request(self._alarms, self._member_id):
            self._proposer.propose_internal(Tag.ALARM, disarm, lambda result: None)

    def _finish(self) -> None:
        self.active = False
        self._end_index = self._progress.applied
        # The backend may have a mark that the old log had lost entries, which would fail
        # the next start. Delete it even if it is absent: ``is_durable`` waits for a
        # sync, and the store syncs only after a change.
        self._cluster.set_outdated(False)
        self._flusher.sync_soon()
        LOG.info("rebuilt this member's data", applied=self._progress.applied)

    def _warn_if_due(self) -> None:
        if self._clock.now() >= self._warn_at:
            self._warn_at = self._clock.now() + self._warn_interval_s()
            LOG.warn(
                "the repair is waiting for a leader that has a quorum without this "
                "member; start the other members, or if a majority has lost its data, "
                "start a healthy one with --force-new-cluster"
            )

    def _warn_interval_s(self) -> float:
        return WARN_TIMEOUTS * self._settings.election_timeout_s

    def _record_id_again(self) -> None:
        """Propose the new log ID for the member list, after the old one has returned.

        A member proposes its log ID when it starts. If C did so just before it lost its
        log, that proposal may be delayed, and be committed after the fence.
        """
        member = self._cluster.member(self._member_id)
        if self._is_proposing or member is None or not self._view.leader:
            return

        def on_applied(result: ApplyResult | ApiError) -> None:
            self._is_proposing = False
            self._flusher.sync_soon()

        self._is_proposing = True
        request = make_publication(member, self._log_id)
        tag = Tag.CLUSTER_MEMBER_ATTR_SET
        self._proposer.propose_internal(tag, request, on_applied)

    def _request_fence(self, leader: int) -> None:
        """Send the new log's ID to a leader (step 2)."""
        links = self._connectivity.links
        # The peer protocol of etcd has no such call.
        if self._is_requesting or (links is not None and links.speaks_etcd):
            return
        self._is_requesting = True
        body = UINT64.pack(self._log_id)
        timeout_s = self._settings.election_timeout_s
        self._calls.call(leader, FENCE, body, 2 * timeout_s, self._on_response)

    def _on_response(self, response: bytes | ApiError) -> None:
        """Note the confirmation (step 4). After a failure, ``admits`` asks again."""
        if isinstance(response, bytes) and len(response) >= UINT64.size:
            # The response has the leader's term, and then an index at or after the fence.
            (term,) = UINT64.unpack_from(response)
            self._fence_index = int.from_bytes(response[UINT64.size :])
            self._fence_term = max(term, self._fence_term or 0)
        elif response != NOT_SENT:
            # NOT_SENT needs no warning or pause: an empty member has no member list, so
            # at first it does not know the leader's address.
            LOG.warn("the leader has not accepted the new log", reason=f"{response!r}")
            pause_s = self._settings.election_timeout_s
            self._shell.schedule(self._end_request, pause_s)
            return
        self._end_request()

    def _end_request(self) -> None:
        self._is_requesting = False
