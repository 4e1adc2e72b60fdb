"""Recognizes a member that has lost its log, by the log's ID.

A member that comes back with an empty log has forgotten its vote and the entries that it
acknowledged. If it voted, a leader without those entries could be elected.

So every log gets an ID when it is created. A member *publishes* the ID through a log
entry, which adds it to the member list. It also sends the ID with its votes and vote
requests, and peers ignore these if the ID differs from the published one.

The exception is a *replacement log*: the empty log that a repair gives to a member, and
whose ID has a special prefix. Suppose that C is repaired, and its new ID is published
while B is down. Then the leader fails, and B returns. B still has C's old ID, so it
would ignore C's vote, and the two could elect no leader. Peers therefore accept any ID
with the prefix. That is safe because C itself does not vote until it has applied the
entry that publishes the ID, and so has all earlier entries again (``rebuild``).
"""

from __future__ import annotations

from revstore.common import logs
from revstore.errors import OutdatedError
from revstore.interfaces.consensus import Message
from revstore.interfaces.wal import Wal
from revstore.proto import membership_pb2
from revstore.types import Entry, EntryType
from revstore_member.replica.cluster.ids import is_replacement
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.entries import FIELD_TAGS, decode
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

READ_BYTES = 4 << 20
Publication = membership_pb2.ClusterMemberAttrSetRequest
"""The request with which a member publishes its name, client URLs and log ID."""


def matches_published(cluster: ClusterState, member_id: int, log_id: int) -> bool:
    """Return False if a member is known to have had another log."""
    if is_replacement(log_id):
        return True  # The member itself abstains until it has caught up.
    member = cluster.member(member_id)
    # Members whose log predates log IDs publish 0.
    return member is None or member.member_attributes.log_id in (0, log_id)


def has_lost_log(cluster: ClusterState, message: Message) -> bool:
    """Return whether a vote or vote request must be ignored."""
    # In these messages, the field ``vote`` carries the sender's log ID.
    if matches_published(cluster, message.sender, message.vote):
        return False
    LOG.warn("ignored vote from member that lost its log", member=f"{message.sender:x}")
    return True


def check_log_not_lost(cluster: ClusterState, member_id: int, log_id: int) -> None:
    """Raise OutdatedError if this member has published a different log ID."""
    # A log without an ID (0) cannot be checked.
    if log_id and not matches_published(cluster, member_id, log_id):
        raise OutdatedError(f"member {member_id:x} has lost its original log")


def is_rebuilding(cluster: ClusterState, member_id: int, log_id: int) -> bool:
    """Return whether the log replaces a damaged one and has not caught up yet."""
    if not is_replacement(log_id):
        return False
    if (member := find_peer(cluster, member_id)) is not None:
        # It has caught up once it has applied the entry that publishes its ID.
        return member.member_attributes.log_id != log_id
    # The member list lacks this member, for one of two reasons:
    # - The new log has yet to receive the list, so the member is still rebuilding.
    # - The member has applied its own removal. Peers that have not may still need its
    #   vote. Voting is safe: the leader publishes the ID only for a current member, so
    #   that entry came before the removal, and has been applied too.
    return not cluster.is_removed(member_id)


def has_published(wal: Wal, applied: int, log_id: int) -> bool:
    """Return whether an entry after ``applied`` publishes the ID. Raises: StorageError.

    ``--force-new-cluster`` is refused on a member whose replacement log is incomplete.
    A member that has stored this entry, but stopped before it applied it, has a complete
    log, although ``is_rebuilding`` still returns True.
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


def make_publication(member: membership_pb2.Member, log_id: int) -> Publication:
    """Return the request that changes a member's log ID, and nothing else."""
    request = Publication(
        member_ID=member.ID,
        member_attributes=member.member_attributes,
        # This field can switch the rules by which the cluster applies later entries.
        # Left unset, it would mean ``LEGACY``, and not "no change".
        rules=Publication.UNCHANGED,
    )
    request.member_attributes.log_id = log_id
    return request


def find_peer(cluster: ClusterState, member_id: int) -> membership_pb2.Member | None:
    """Return a member, or a removed voter that joint consensus still needs."""
    if (member := cluster.member(member_id)) is not None:
        return member
    return next((voter for voter in cluster.leaving() if member_id == voter.ID), None)
