"""Lets a member that has lost its log be refilled, and vote again only when it is safe.

With its log, a member loses its term, its vote and the entries that it acknowledged.
Others may still rely on those promises, so etcd requires a new member ID. Here the member
keeps its ID, and starts with an empty *replacement log* (a *rebuild*).

Each log has an ID, which its member *publishes*: a log entry records it in the member
list. Peers ignore votes that carry another ID than the published one (``log_ids``). But
they accept any ID that is marked as a replacement's, because a lagging peer may not
know the new ID yet. So the member must hold back by itself. It asks the leader to
commit the *fence*, the entry that publishes the new ID (``rebuild_service``), and
follows these rules:

1. Until the leader confirms that the fence is committed, the member acknowledges
   nothing. The fence is therefore on a quorum of other members, and every quorum
   includes one of them. They reject a leader from a term before the fence's, and a
   candidate that lacks the fence. A candidate that has counted a forgotten vote began
   its campaign before the fence existed, so they reject it. A leader that has counted a
   forgotten acknowledgement is from an earlier term, so they reject it too, or it is
   the fence's leader, which forgets that acknowledgement when it confirms the fence.
2. From then on, it ignores leaders from terms before that of the confirmation. Their
   entries would mix with those that the current leader believes it has.
3. It neither votes nor campaigns until it has applied the fence. Every committed entry
   that it once acknowledged precedes the fence, so its log is then complete again.

A restart needs no extra state: the ID shows that a log is a replacement, and the member
list shows whether it has been published. docs/design/repair.md has the full argument.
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
    """Enforces the rules on the member that is being rebuilt."""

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
        """True until the member may vote again.

        Meanwhile, the replica passes each message through ``admits``, and does not tick
        consensus, which therefore never campaigns (rule 3).
        """
        self._end_index = 0
        """The applied index at which the rebuild ended."""
        self._fence_term: int | None = None
        """The term of the leader that has confirmed the fence; None until one has."""
        self._fence_index: int | None = None if self.active else 0
        """An index at or after the fence; None until a leader has confirmed the fence.

        It is 0 if the rebuild had ended before this process started. ``tick`` then has
        no fence to wait for, should it need to publish the log's ID again.
        """
        self._is_calling = False
        """True while a request for the fence is pending, or pauses after a failure."""
        self._is_publishing = False
        self._warn_at = self._clock.now() + self._warn_interval_s()

    @property
    def is_durable(self) -> bool:
        """True if the member may vote, and a power failure would not change that.

        Only then does ``--auto-membership`` count the member as healthy.
        """
        return not self.active and self._store.flushes.durable_index >= self._end_index

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message while the rebuild is active.

        The first row that matches applies:

            message                                     action
            ------------------------------------------  ---------------------------
            not an append, heartbeat or snapshot        drop (rule 3)
            any, before the fence is confirmed          drop, and ask (rule 1)
            a heartbeat that commits beyond our log     drop, and ask again
            from a term before the confirmation's       drop (rule 2)
            otherwise                                   pass on

        To *ask* is to request the fence from the message's sender.
        """
        if message.type not in REPLICATION_TYPES:
            return False  # Rule 3.
        # A heartbeat commits only entries that the leader believes we have. If we lack
        # them, the leader has counted a delayed acknowledgement from the lost log, and
        # would never send them. Each time it confirms the fence, it forgets what we
        # have acknowledged, so ask again.
        is_too_far = (
            message.type is MessageType.HEARTBEAT
            and message.commit > self._consensus.status().last_index
        )
        if self._fence_term is None or is_too_far:
            self._request_fence(message.sender)
            return False  # Rule 1.
        return message.term >= self._fence_term  # Rule 2.

    def tick(self) -> None:
        """End the rebuild once the fence has been applied, and keep the ID published."""
        if self._lifecycle.installing:
            return
        if not is_rebuilding(self._cluster, self._member_id, self._log_id):
            if self.active:
                self.active = False
                self._end_index = self._progress.applied
                # Delete the backend's mark that the log has lost entries, which would
                # fail the next start. Do so even if there is no mark: ``is_durable``
                # waits for a sync, and only a store with a change makes one.
                self._cluster.set_outdated(False)
                self._flusher.sync_soon()
                LOG.info("rebuilt this member's data", applied=self._progress.applied)
        elif self._fence_index is not None:
            # Before the damage, this member may have proposed to publish its old log's
            # ID. If that entry is committed after the fence, it overwrites the new ID.
            if self._progress.applied >= self._fence_index:
                self._publish_again()
        elif self._clock.now() >= self._warn_at:
            self._warn_at = self._clock.now() + self._warn_interval_s()
            LOG.warn(
                "the repair is waiting for a leader that has a quorum without this "
                "member; start the other members, or if a majority has lost its data, "
                "start a healthy one with --force-new-cluster"
            )

    def clear_alarm(self) -> None:
        """Clear this member's CORRUPT alarm. A server calls this after any repair.

        In a rebuild, the leader clears the alarm before it confirms the fence. A repair
        that keeps the log has no fence, so the member must do it.
        """
        if disarm := make_disarm_request(self._alarms, self._member_id):
            self._proposer.propose_internal(Tag.ALARM, disarm, lambda result: None)

    def _warn_interval_s(self) -> float:
        return WARN_TIMEOUTS * self._settings.election_timeout_s

    def _publish_again(self) -> None:
        """Publish the new ID again, after a proposal from the lost log overwrote it."""
        member = self._cluster.member(self._member_id)
        if self._is_publishing or member is None or not self._view.leader:
            return

        def on_applied(result: ApplyResult | ApiError) -> None:
            self._is_publishing = False
            self._flusher.sync_soon()

        self._is_publishing = True
        request = make_publication(member, self._log_id)
        tag = Tag.CLUSTER_MEMBER_ATTR_SET
        self._proposer.propose_internal(tag, request, on_applied)

    def _request_fence(self, leader: int) -> None:
        links = self._connectivity.links
        # The peer protocol of etcd has no such call.
        if self._is_calling or (links is not None and links.speaks_etcd):
            return
        self._is_calling = True
        body = UINT64.pack(self._log_id)
        timeout_s = self._settings.election_timeout_s
        self._calls.call(leader, FENCE, body, 2 * timeout_s, self._on_response)

    def _on_response(self, response: bytes | ApiError) -> None:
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
            self._shell.schedule(self._end_call, pause_s)
            return
        self._end_call()

    def _end_call(self) -> None:
        self._is_calling = False
