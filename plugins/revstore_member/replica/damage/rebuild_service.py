"""A healthy member's side of a peer's repair. It serves two calls.

``COPY`` is from a peer whose backend is damaged. Any member can send it a snapshot.

``FENCE`` is from a peer that has replaced its lost log with an empty one. That caller
has forgotten its votes, but a candidate may still count one. If the caller voted again,
one term could have two leaders. So it first asks the leader to commit the *fence*, an
entry that *publishes* the new log's ID: it records the ID in the member list.

The caller acknowledges nothing until the leader confirms that the fence is committed.
So the fence is on a quorum of other members, and every quorum includes one of them.
That member rejects a candidate that lacks the fence. A candidate that has counted a
forgotten vote does lack it, because its campaign began before the fence existed.
``rebuild`` has the caller's rules.

The leader takes the first step that applies. If that is a proposal, it starts over once
the proposal has been applied:

    finding                                  step
    ---------------------------------------  ----------------------------------------
    the ID is not that of a replacement log  refuse
    the caller is unknown, or we don't lead  refuse
    the new log's ID is not published        propose the fence
    the caller has a CORRUPT alarm           propose to clear the alarm
    otherwise                                forget the caller's acknowledgements,
                                             and confirm the fence in the response
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus, Message, MessageType
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.cluster.ids import is_replacement
from revstore_member.replica.damage.log_ids import find_peer, make_publication
from revstore_member.replica.member_state import ConsensusView, Lifecycle
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.requests import OnResponse, Tag

LOG = logs.get(__name__)

FENCE = "Fence"
"""The peer call that asks the leader for the fence.

The request is the new log's ID. The response is the leader's term, then an index at or
after the fence.
"""
COPY = "Copy"
"""The peer call that makes any member send a snapshot; see ``backend_copy``."""
UINT64 = Struct(">Q")


class RebuildService:
    """Serves the calls ``FENCE`` and ``COPY``."""

    def __init__(
        self,
        *,
        member_id: int,
        cluster: ClusterState,
        alarms: Alarms,
        consensus: Consensus,
        lifecycle: Lifecycle,
        view: ConsensusView,
        connectivity: Connectivity,
        data_mismatch: Callable[[], str],
        calls: PeerCalls,
        proposer: Proposer,
    ) -> None:
        """``data_mismatch`` returns how our data differs from the majority's, or ""."""
        self._member_id = member_id
        self._cluster = cluster
        self._alarms = alarms
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._view = view
        self._connectivity = connectivity
        self._data_mismatch = data_mismatch
        self._proposer = proposer
        if consensus.capabilities.rebuild:
            calls.serve(FENCE, self._serve_fence)
            calls.serve(COPY, self._serve_copy)

    def _serve_copy(self, sender: int, body: bytes, respond: OnResponse) -> None:
        """Send a snapshot of this member's backend, even as a follower."""
        links = self._connectivity.links
        if find_peer(self._cluster, sender) is None:
            respond(errors.MEMBER_NOT_FOUND)
        elif self._lifecycle.installing:
            respond(errors.INSTALLING)
        elif self._data_mismatch() or _has_corrupt_alarm(self._alarms, self._member_id):
            respond(errors.CORRUPT)  # This member's data differs from the others'.
        elif links is None or not self._connectivity.is_reachable(sender):
            respond(NOT_SENT)
        else:
            # This message carries no data. Given a SNAP message, the transport
            # (``links``) sends the recipient a snapshot of our backend.
            request = Message(
                MessageType.SNAP, sender, self._member_id, self._view.term
            )
            links.send([request])
            respond(b"")

    def _serve_fence(self, sender: int, body: bytes, respond: OnResponse) -> None:
        """Take the next step for a fence. Each applied proposal leads back here."""
        log_id = UINT64.unpack(body)[0] if len(body) == UINT64.size else 0
        # A repair gives the new log an ID with a special prefix, which makes its member
        # abstain until it has applied the fence. With any other ID, the member could
        # vote while it still lacks entries that it once acknowledged.
        if not is_replacement(log_id):
            respond(errors.bad_request("not the ID of a replacement log"))
            return
        member = self._cluster.member(sender)
        if member is None:
            respond(errors.MEMBER_NOT_FOUND)
            return

        def on_applied(result: ApplyResult | ApiError) -> None:
            if isinstance(result, ApiError):
                respond(result)
            else:
                self._serve_fence(sender, body, respond)

        disarm = make_disarm_request(self._alarms, sender)
        if not self._view.is_leader:
            respond(errors.NOT_LEADER)
        elif member.member_attributes.log_id != log_id:
            LOG.warn("a member is rebuilding its data", member=f"{sender:x}")
            fence = make_publication(member, log_id)
            tag = Tag.CLUSTER_MEMBER_ATTR_SET
            self._proposer.propose_as_leader(tag, fence, on_applied)
        elif disarm is not None:
            # The alarm is about the caller's old data, which the repair has replaced.
            self._proposer.propose_as_leader(Tag.ALARM, disarm, on_applied)
        else:
            # The caller no longer has the entries that it acknowledged. Reset Raft's
            # record of them, or we would never send them again.
            self._consensus.report_new_log(sender)
            respond(UINT64.pack(self._view.term) + UINT64.pack(self._view.commit))


def make_disarm_request(alarms: Alarms, member: int) -> rpc_pb2.AlarmRequest | None:
    """Return the request that clears a member's CORRUPT alarm, if it has one."""
    if not _has_corrupt_alarm(alarms, member):
        return None
    return rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="CORRUPT")


def _has_corrupt_alarm(alarms: Alarms, member: int) -> bool:
    return any(row.memberID == member for row in alarms.members(rpc_pb2.CORRUPT))
