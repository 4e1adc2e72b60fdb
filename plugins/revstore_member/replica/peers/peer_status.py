"""The status request, by which a process learns a member's view of its cluster.

It goes to a member's peer URL, and needs neither a Raft connection nor an open data
directory at the sender. A damaged member uses it to find a peer to repair itself from,
and a starting one to check that it still belongs to the cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Set
from typing import TYPE_CHECKING

import msgspec
from google.protobuf.message import DecodeError

from revstore.interfaces.recoveries import ForcedRecovery
from revstore.proto import rpc_pb2
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.replica import Replica

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

STATUS_REQUEST = b"health"


class KnownMember(msgspec.Struct, frozen=True):
    """An entry in a member list."""

    id: int
    peer_urls: tuple[str, ...]
    has_started: bool
    """True once the member has published its client URLs."""


class PeerStatus(msgspec.Struct, frozen=True):
    """A running member's response. Peers rely on the encoded field names."""

    member_id: int
    cluster_id: int
    members: tuple[KnownMember, ...]
    voter_sets: tuple[tuple[int, ...], ...]
    """The voters; during joint consensus, those of both configurations."""
    active: frozenset[int]
    """The members that follow this one, and itself; empty unless it is the leader."""
    backend: str = ""
    backend_bytes: int = 0
    """The backend's name, and the size of its live data; unknown on etcd's protocol."""
    identity: IdentityStatus | None = msgspec.field(default=None, name="standing")
    """The facts for detecting copies and forced recoveries.

    None on etcd's protocol, and while the member is starting.
    """

    @property
    def is_leader(self) -> bool:
        return bool(self.active)

    @property
    def may_be_copy(self) -> bool:
        """True if the sender may run on a copy of another member's data directory."""
        return self.identity is not None and self.identity.may_be_copy

    def lists(self, member_id: int) -> bool:
        """Return whether the sender's member list has this member."""
        return any(member.id == member_id for member in self.members)

    def is_connected_to(self, member_id: int) -> bool:
        """Return whether the sender reports a connection to a process with this ID."""
        return self.identity is not None and member_id in self.identity.connected

    def find_recovery_without(self, member_id: int) -> ForcedRecovery | None:
        """Return the sender's ``--force-new-cluster`` that removed a member, if any."""
        recoveries = self.identity.own_recoveries if self.identity else ()
        return next((each for each in recoveries if member_id in each.removed), None)

    def find(self, peer_urls: Collection[str]) -> KnownMember | None:
        """Return the member that has one of these URLs."""
        urls = set(peer_urls)
        return next((m for m in self.members if urls.intersection(m.peer_urls)), None)

    def has_quorum_without(self, member: int) -> bool:
        """Return whether this is a leader that can commit without ``member``."""
        active = self.active - {member}
        return self.member_id in active and self.is_quorum(active)

    def is_quorum(self, members: Set[int]) -> bool:
        """Return whether these members are a majority of each set of voters."""
        return all(
            len(members & set(voters)) > len(voters) // 2 for voters in self.voter_sets
        )


def known_members(replica: Replica) -> tuple[KnownMember, ...]:
    """Return the members, and the removed voters that joint consensus still needs."""
    return tuple(
        KnownMember(
            member.ID,
            tuple(member.raft_attributes.peer_urls),
            bool(member.member_attributes.client_urls),
        )
        for member in (*replica.cluster.members(), *replica.cluster.leaving())
    )


def describe_status(
    replica: Replica, identity: IdentityStatus | None = None
) -> PeerStatus | None:
    """Return this member's response, or None if it has stopped or its log is external."""
    if replica.stopped or replica.has_external_log:
        return None
    status = replica.consensus.status()
    conf = status.conf_state
    active = {row.id for row in status.progress if row.recent_active}
    return PeerStatus(
        replica.member_id,
        replica.cluster_id,
        known_members(replica),
        tuple(voters for voters in (conf.voters, conf.voters_outgoing) if voters),
        frozenset({replica.member_id, *active} if replica.is_leader else ()),
        replica.settings.backend.name,
        replica.space.in_use_bytes,
        identity,
    )


def peer_urls(replica: Replica) -> set[str]:
    """Return the URLs of the other members."""
    others = [m for m in known_members(replica) if m.id != replica.member_id]
    return {url for member in others for url in member.peer_urls}


async def ask_for_status(
    messenger: Messenger, replica: Replica, urls: Collection[str]
) -> list[PeerStatus]:
    """Ask all URLs, and return the responses that have this member's cluster ID."""
    responses = await messenger.ask(sorted(urls), STATUS_REQUEST)
    statuses = filter(None, map(decode_peer_status, responses.values()))
    return [status for status in statuses if status.cluster_id == replica.cluster_id]


def encode_peer_status(status: PeerStatus | None) -> bytes:
    """Encode a response to ``STATUS_REQUEST``."""
    return b"" if status is None else msgspec.msgpack.encode(status)


def decode_peer_status(response: bytes) -> PeerStatus | None:
    """Decode a response. etcd sends something else, and a stopped member nothing."""
    try:
        return msgspec.msgpack.decode(response, type=PeerStatus)
    except msgspec.MsgspecError:
        return None


def status_from_member_list(response: bytes, url: str) -> PeerStatus | None:
    """Decode the response of the member at ``url`` over etcd's peer protocol.

    That protocol has no status, and returns the member list instead.
    """
    try:
        listing = rpc_pb2.MemberListResponse.FromString(response)
    except DecodeError:
        return None
    members = tuple(
        KnownMember(member.ID, tuple(member.peerURLs), bool(member.clientURLs))
        for member in listing.members
    )
    sender = next((member for member in members if url in member.peer_urls), None)
    if sender is None:
        return None
    voters = tuple(member.ID for member in listing.members if not member.isLearner)
    cluster_id = listing.header.cluster_id
    return PeerStatus(sender.id, cluster_id, members, (voters,), frozenset())
