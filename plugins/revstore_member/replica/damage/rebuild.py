"""Keeps a member that has lost its log from voting, and refills a replaced log.

Every log gets an ID when it is created. A member publishes the ID along with its name,
and includes it in votes and vote requests (``ConsensusStart.log_id``). Any other log
lacks entries that the member acknowledged, so its votes are ignored.

A log that replaces a damaged one is exempt, because a lagging peer may not know its ID.
Its member asks the leader to commit the *fence*, an entry that publishes the ID, and
follows these rules (docs/design/repair.md). A restart needs no extra state.

1. Until the fence is committed, the member acknowledges nothing. The fence is therefore
   on a quorum of other members, which voids every promise that this one has forgotten.
2. From then on, it only follows leaders from the term of the fence or a later one.
3. It neither votes nor campaigns until it has applied the fence, and with it every
   entry that it acknowledged before.
"""

from __future__ import annotations

from struct import Struct

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, OutdatedError
from revstore.interfaces.consensus import Message, MessageType
from revstore.interfaces.wal import Wal
from revstore.proto import membership_pb2, rpc_pb2
from revstore.types import ApplyResult, Entry, EntryType
from revstore_member.replica.cluster.ids import is_replacement
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.shared_state import ReplicaView
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.entries import FIELD_TAGS, decode
from revstore_member.state.requests import OnResponse, Tag

LOG = logs.get(__name__)

FENCE = "Fence"
"""The peer call. The request is the new log's ID. The response is the leader's term,
then an index at or after the fence."""
COPY = "Copy"
"""The peer call that makes any member send a snapshot; see ``backend_copy``."""
REPLICATION_TYPES = frozenset(
    {MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP}
)
VOTE_TYPES = frozenset(
    {
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
    }
)
READ_BYTES = 4 << 20
WARN_TIMEOUTS = 30
"""Election timeouts without a fence between warnings."""
_NUMBER = Struct(">Q")
Publication = membership_pb2.ClusterMemberAttrSetRequest


def matches_published(cluster: ClusterState, member_id: int, log_id: int) -> bool:
    """Return False if a member is known to have had another log."""
    if is_replacement(log_id):
        return True
    member = cluster.member(member_id)
    # Members whose log predates log IDs publish 0.
    return member is None or member.member_attributes.log_id in (0, log_id)


def has_lost_log(cluster: ClusterState, message: Message) -> bool:
    """Return whether a vote or vote request must be ignored."""
    if matches_published(cluster, message.sender, message.vote):
        return False
    LOG.warn("ignored vote from member that lost its log", member=f"{message.sender:x}")
    return True


def check_log_not_lost(cluster: ClusterState, member_id: int, log_id: int) -> None:
    """Raise OutdatedError if this member has published a different log ID."""
    if log_id and not matches_published(cluster, member_id, log_id):
        raise OutdatedError(f"member {member_id:x} has lost its original log")


def is_rebuilding(cluster: ClusterState, member_id: int, log_id: int) -> bool:
    """Return whether the log replaces a damaged one and has not caught up yet."""
    if not is_replacement(log_id):
        return False
    if (member := _find_peer(cluster, member_id)) is not None:
        return member.member_attributes.log_id != log_id
    # A removed member may still be needed as a voter. Its removal follows the entry
    # that published the ID, because only peers are sent entries or snapshots.
    return not cluster.is_removed(member_id)


def has_published(wal: Wal, applied: int, log_id: int) -> bool:
    """Return whether an entry after ``applied`` publishes the ID. Raises: StorageError.

    The log has then caught up, even though the backend has not.
    """
    index = max(applied + 1, wal.first_index())
    while index <= wal.last_index():
        for entry in wal.read(index, wal.last_index() + 1, READ_BYTES):
            index = entry.index + 1
            if publishes(entry, log_id):
                return True
    return False


def publishes(entry: Entry, log_id: int) -> bool:
    """Return whether an entry publishes this log ID."""
    prefix = FIELD_TAGS[Tag.CLUSTER_MEMBER_ATTR_SET]
    if entry.type is not EntryType.NORMAL or not entry.data.startswith(prefix):
        return False
    request = Publication.FromString(decode(entry.data).request)
    return request.member_attributes.log_id == log_id


class Rebuild:
    """The side of the member that is being rebuilt."""

    def __init__(
        self,
        replica: ReplicaView,
        calls: PeerCalls,
        proposer: Proposer,
        flusher: Flusher,
    ) -> None:
        self._replica = replica
        self._proposer = proposer
        self._calls = calls
        self._flusher = flusher
        self.active = is_rebuilding(replica.cluster, replica.member_id, replica.log_id)
        """True until the member may vote again."""
        self._end_index = 0
        self._fence_term: int | None = None
        self._fence_index: int | None = None if self.active else 0
        self._calling = self._publishing = False
        self._warn_at = replica.clock.now() + self._patience_s()

    @property
    def is_durable(self) -> bool:
        """True if the member may vote, and a power failure would not change that."""
        return not self.active and self._replica.store.durable_index >= self._end_index

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message while the rebuild is active."""
        if message.type not in REPLICATION_TYPES:
            return False  # Rule 3.
        # The leader may still count an acknowledgement of the damaged log.
        is_too_far = (
            message.type is MessageType.HEARTBEAT
            and message.commit > self._replica.consensus.status().last_index
        )
        if self._fence_term is None or is_too_far:
            self._request_fence(message.sender)
            return False  # Rule 1.
        return message.term >= self._fence_term  # Rule 2.

    def tick(self) -> None:
        """End the rebuild once the fence has been applied, and keep the ID published."""
        replica = self._replica
        if replica.installing:
            return
        if not is_rebuilding(replica.cluster, replica.member_id, replica.log_id):
            if self.active:
                self.active = False
                self._end_index = replica.applied
                # An idle store has no other change that the sync could go with.
                replica.cluster.set_outdated(False)
                self._flusher.sync_soon()
                LOG.info("rebuilt this member's data", applied=replica.applied)
        elif self._fence_index is not None:
            if replica.applied >= self._fence_index:
                self._publish_again()
        elif replica.clock.now() >= self._warn_at:
            self._warn_at = replica.clock.now() + self._patience_s()
            LOG.warn(
                "the repair is waiting for a leader that has a quorum without this "
                "member; start the other members, or if a majority has lost its data, "
                "start a healthy one with --force-new-cluster"
            )

    def clear_alarm(self) -> None:
        """Clear this member's CORRUPT alarm, after its backend has been replaced."""
        if disarm := _disarming(self._replica, self._replica.member_id):
            self._proposer.propose_internal(Tag.ALARM, disarm, lambda result: None)

    def _patience_s(self) -> float:
        return WARN_TIMEOUTS * self._replica.settings.election_timeout_s

    def _publish_again(self) -> None:
        """Undo a proposal from before the damage, which has published the old ID."""
        replica = self._replica
        member = replica.cluster.member(replica.member_id)
        if self._publishing or member is None or not replica.leader:
            return

        def on_applied(result: ApplyResult | ApiError) -> None:
            self._publishing = False
            self._flusher.sync_soon()

        self._publishing = True
        request = _publication(member, replica.log_id)
        tag = Tag.CLUSTER_MEMBER_ATTR_SET
        self._proposer.propose_internal(tag, request, on_applied)

    def _request_fence(self, leader: int) -> None:
        replica = self._replica
        # The peer protocol of etcd has no such call.
        if self._calling or (replica.links is not None and replica.links.speaks_etcd):
            return
        self._calling = True
        body, timeout_s = (
            _NUMBER.pack(replica.log_id),
            replica.settings.election_timeout_s,
        )
        self._calls.call(leader, FENCE, body, 2 * timeout_s, self._on_response)

    def _on_response(self, response: bytes | ApiError) -> None:
        if isinstance(response, bytes) and len(response) >= _NUMBER.size:
            (term,) = _NUMBER.unpack_from(response)
            self._fence_index = int.from_bytes(response[_NUMBER.size :])
            self._fence_term = max(term, self._fence_term or 0)
        elif response != NOT_SENT:  # At first, the leader's address is unknown.
            LOG.warn("the leader has not accepted the new log", reason=f"{response!r}")
            pause_s = self._replica.settings.election_timeout_s
            self._replica.shell.schedule(self._end_call, pause_s)
            return
        self._end_call()

    def _end_call(self) -> None:
        self._calling = False


class RebuildService:
    """The peers' side. A leader commits the fence, then sends the member everything again."""

    def __init__(
        self, replica: ReplicaView, calls: PeerCalls, proposer: Proposer
    ) -> None:
        self._replica = replica
        self._proposer = proposer
        if replica.consensus.capabilities.rebuild:
            calls.serve(FENCE, self._serve)
            calls.serve(COPY, self._serve_copy)

    def _serve_copy(self, sender: int, body: bytes, respond: OnResponse) -> None:
        replica = self._replica
        if _find_peer(replica.cluster, sender) is None:
            respond(errors.MEMBER_NOT_FOUND)
        elif replica.installing:
            respond(errors.INSTALLING)
        elif replica.outvoted or _disarming(replica, replica.member_id):
            respond(errors.CORRUPT)  # This member's data differs from the others'.
        elif replica.links is None or not replica.is_reachable(sender):
            respond(NOT_SENT)
        else:
            request = Message(MessageType.SNAP, sender, replica.member_id, replica.term)
            replica.links.send([request])
            respond(b"")

    def _serve(self, sender: int, body: bytes, respond: OnResponse) -> None:
        """Take the next step; each applied proposal leads back here."""
        replica = self._replica
        log_id = _NUMBER.unpack(body)[0] if len(body) == _NUMBER.size else 0
        member = replica.cluster.member(sender)

        def on_applied(result: ApplyResult | ApiError) -> None:
            if isinstance(result, ApiError):
                respond(result)
            else:
                self._serve(sender, body, respond)

        if not is_replacement(log_id):
            respond(errors.bad_request("not the ID of a replacement log"))
        elif member is None or not replica.is_leader:
            respond(errors.NOT_LEADER if member else errors.MEMBER_NOT_FOUND)
        elif member.member_attributes.log_id != log_id:
            LOG.warn("a member is rebuilding its data", member=f"{sender:x}")
            tag, fence = Tag.CLUSTER_MEMBER_ATTR_SET, _publication(member, log_id)
            self._proposer.propose_as_leader(tag, fence, on_applied)
        elif disarm := _disarming(replica, sender):
            # The data that the alarm is about is no longer in use.
            self._proposer.propose_as_leader(Tag.ALARM, disarm, on_applied)
        else:
            replica.consensus.report_new_log(sender)
            respond(_NUMBER.pack(replica.term) + _NUMBER.pack(replica.commit))


def _find_peer(cluster: ClusterState, member_id: int) -> membership_pb2.Member | None:
    """Return a member, or a removed voter that joint consensus still needs."""
    if (member := cluster.member(member_id)) is not None:
        return member
    return next((voter for voter in cluster.leaving() if member_id == voter.ID), None)


def _disarming(replica: ReplicaView, member: int) -> rpc_pb2.AlarmRequest | None:
    """Return the request that clears a member's CORRUPT alarm, if it has one."""
    if all(row.memberID != member for row in replica.alarms.members(rpc_pb2.CORRUPT)):
        return None
    return rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="CORRUPT")


def _publication(member: membership_pb2.Member, log_id: int) -> Publication:
    request = Publication(
        member_ID=member.ID,
        member_attributes=member.member_attributes,
        rules=Publication.UNCHANGED,
    )
    request.member_attributes.log_id = log_id
    return request
