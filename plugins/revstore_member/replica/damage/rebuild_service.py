"""Serves the two requests that a damaged member sends to a healthy one.

In etcd, an operator replaces a member whose data is damaged. Here the member repairs
itself, and what it asks for depends on what it has lost:

    it has lost   request    sent to      which then
    ------------  ---------  -----------  --------------------------------------------
    its backend   ``COPY``   any member   sends it a snapshot
    its log       ``FENCE``  the leader   commits an entry that records the ID of its
                                          new, empty log, and then refills that log

That entry is the *fence*. The damaged member acknowledges nothing until the leader has
confirmed it. So the commit proves that the leader has a quorum without that member, which
has forgotten its term and could not tell a deposed leader from the current one.
``Rebuild.admits`` shows the failures that this prevents.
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
"""The request has the new log's ID. The response has the leader's term, and then its
commit index, which is at or after the fence.
"""
COPY = "Copy"
"""The request and the response are empty. The snapshot is sent separately."""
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
        """Send a snapshot. A follower can too: a backend has only committed entries."""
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
        """Commit the fence for the sender's new log, and then confirm it.

        The first row that matches applies. Once a proposal has been applied, this method
        runs again, so one request can pass through all of the last three rows.

            finding                                     action
            ------------------------------------------  -------------------------
            the log was not created by a repair         refuse
            the sender is no member, or we do not lead  refuse
            the member list has another log ID for it   propose the fence
            the sender has a CORRUPT alarm              propose to clear the alarm
            otherwise                                   confirm
        """
        log_id = UINT64.unpack(body)[0] if len(body) == UINT64.size else 0
        # A repair gives the new log's ID a special prefix. Only that prefix keeps the
        # sender from voting while it still lacks entries that it once acknowledged.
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
            # The alarm is about the sender's old data, which the repair has replaced.
            self._proposer.propose_as_leader(Tag.ALARM, disarm, on_applied)
        else:
            # If the sender had acknowledged entry 100, Raft would go on with entry 101,
            # since a match index never decreases. Reset it, for the log is now empty.
            self._consensus.report_new_log(sender)
            respond(UINT64.pack(self._view.term) + UINT64.pack(self._view.commit))


def make_disarm_request(alarms: Alarms, member: int) -> rpc_pb2.AlarmRequest | None:
    """Return the request that clears a member's CORRUPT alarm, if it has one."""
    if not _has_corrupt_alarm(alarms, member):
        return None
    return rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="CORRUPT")


def _has_corrupt_alarm(alarms: Alarms, member: int) -> bool:
    return any(row.memberID == member for row in alarms.members(rpc_pb2.CORRUPT))
