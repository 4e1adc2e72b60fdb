"""Connects a replica to its peers over a transport. Everything runs on the loop.

Invariants:

1. There is a link to every member in the applied membership. A voter that is being
   removed stays connected until joint consensus ends.
2. After that, the removed member is rejected with ``REMOVED``, provided that the
   removal is durable locally. See ``removal`` for when it shuts down.
3. A new or lagging member may not know the leader's address and would be unable to
   reply. Members therefore announce their peer URLs periodically (etcd: X-PeerURLs).
4. A member that may be a copy (``Replica.hold_links``) listens, but has no links.
5. With authentication, only listed members are served calls. Anyone can get a link by
   an announcement, and calls can return keys and add members.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from random import Random
from typing import Protocol

import msgspec
from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.common.extras import arrow_obstacle
from revstore.errors import ConfigError, TransportError
from revstore.interfaces.consensus import Message, MessageType
from revstore.interfaces.peers import (
    OTHER_CLUSTER,
    REMOVED,
    IncomingStream,
    Lane,
    PeerHandler,
    PeerOptions,
    Peers,
    PeerStats,
    PeerTls,
    PeerTransport,
)
from revstore.proto import membership_pb2, rpc_pb2
from revstore_member.replica.peers import peer_status
from revstore_member.replica.peers.calls import FIRST_BYTE
from revstore_member.replica.peers.codec import (
    MessageEncoder,
    decode_message,
    message_lane,
)
from revstore_member.replica.peers.links import Links
from revstore_member.replica.peers.snapshot_streams import SnapshotStreams
from revstore_member.replica.replica import Replica
from revstore_member.state.apply.rules import is_from_etcd
from revstore_member.state.snapshot.format import require_arrow

LOG = logs.get(__name__)

CALL = bytes((FIRST_BYTE,))
INTRODUCTION = b"\x01"
"""Prefix of an announcement (invariant 3), followed by a membershippb.Member."""
UNKNOWN_MEMBERS_MAX = 64

SMALL_CALL_BYTES = 64 * 1024
"""Size limit for calls on the control lane; larger ones could delay votes."""

MEMBER_LIST_REQUEST = b"members"
"""Requests the member list; the response is an etcdserverpb.MemberListResponse."""

NO_CLUSTER = (1 << 64) - 1
"""The cluster ID of a process that listens before it has data. It admits no member, and
the reason that it gives has this ID."""

OTHER_ORIGIN_ADVICE = (
    "restore every member from the same backup, or from the same --timeline and "
    "--to-revision of an archive, with the same flags and release. If a majority already "
    "serves the right data, start each other member with an empty data directory and "
    "--initial-cluster-state existing; remove and add it first if it has run in this "
    "cluster"
)
ADVICE_INTERVAL_S = 60.0


class PeerSettings(msgspec.Struct, frozen=True):
    """Transport and addresses for peer links."""

    transport: PeerTransport
    urls: Sequence[str]
    """URLs to listen on."""
    tls: PeerTls | None = None


class SnapshotSender(Protocol):
    """Implemented by ``SnapshotStreams`` and by the simulator."""

    def send(self, message: Message) -> None:
        """Send the snapshot requested by a SNAP message."""


class Peering(PeerHandler, Links):
    """A replica's peer links. Create it with ``Peering.join``."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._known_members: set[int] = set()
        self._unknown_members: dict[int, Sequence[str]] = {}
        """URLs announced by members that are not in the applied membership."""
        self._introduce_at: dict[int, float] = {}
        """Time of the next announcement to each member."""
        self._encoder = MessageEncoder()
        self._peers: Peers | None = None
        self._streams: SnapshotStreams | None = None
        self._snapshot_sender: SnapshotSender | None = None
        self._advise_at = -inf
        self.obstacle = ""
        """A reason not to finish the startup, found in a peer's response."""
        self.is_called = False
        """True once a peer has connected to this member."""

    @classmethod
    async def join(
        cls, replica: Replica, settings: PeerSettings, random: Random
    ) -> Peering:
        """Listen for peers and connect to them.

        Raises: ConfigError if an address or certificate is bad, or pyarrow is missing.
        """
        if not replica.is_standalone():
            require_arrow()
        elif obstacle := arrow_obstacle():
            LOG.warn(f"this member cannot be part of a larger cluster: {obstacle}")
        peering = cls(replica)
        await peering._listen(settings, random)
        return peering

    async def _listen(self, settings: PeerSettings, random: Random) -> None:
        replica = self._replica
        self.schemes = settings.transport.capabilities.channel_schemes
        options = PeerOptions(
            cluster_id=replica.cluster_id,
            member_id=replica.member_id,
            urls=tuple(settings.urls),
            random=random,
            advertised_urls=replica.settings.peer_urls,
            tls=settings.tls,
        )
        peers = await settings.transport.join(options, self)
        try:
            self._streams = SnapshotStreams(replica, peers)
            self.use(peers, self._streams)
        except BaseException:
            await self.close()
            raise
        LOG.info("listening for members", addresses=list(peers.addresses()))

    def use(self, peers: Peers, snapshot_sender: SnapshotSender) -> None:
        """Connect the replica to these links. Called by ``join``."""
        self._peers = peers
        self._snapshot_sender = snapshot_sender
        self._replica.connect(self)

    @property
    def peers(self) -> Peers:
        """The peer links; only valid after ``join``."""
        assert self._peers is not None
        return self._peers

    def stats(self, member: int) -> PeerStats:
        """Return traffic statistics for a peer."""
        return self.peers.stats(member)

    async def close(self) -> None:
        """Close all links."""
        self._replica.disconnect()
        if self._streams is not None:
            await self._streams.close()
        if self._peers is not None:
            await self._peers.close()

    # ----- peers

    def update_links(self) -> None:
        """Bring the links in line with the applied membership (invariant 1)."""
        peer_urls = self._peer_urls()
        if self._known_members - peer_urls.keys():
            # The removed member may not know yet that its removal is committed.
            delay = self._replica.settings.election_timeout_s
            self._replica.shell.schedule(self._disconnect_removed, delay)
        for member, urls in peer_urls.items():
            try:
                if not self._replica.may_be_copy:  # Invariant 4.
                    self.peers.set_peer(member, urls)
                self._known_members.add(member)
            except ConfigError as exc:
                # The address is committed, so raising here would stop every member.
                LOG.error(
                    "cannot connect to peer", member=f"{member:x}", error=f"{exc}"
                )

    def _peer_urls(self) -> dict[int, Sequence[str]]:
        cluster = self._replica.cluster
        peer_urls: dict[int, Sequence[str]] = {
            member.ID: list(member.raft_attributes.peer_urls)
            for member in (*cluster.members(), *cluster.leaving())
        }
        for member in tuple(self._unknown_members):
            if member in peer_urls or cluster.is_removed(member):
                del self._unknown_members[member]
        peer_urls.update(self._unknown_members)
        peer_urls.pop(self._replica.member_id, None)
        return peer_urls

    def _disconnect_removed(self) -> None:
        if not self._replica.membership.removal.durable:
            delay = self._replica.settings.heartbeat_s
            self._replica.shell.schedule(self._disconnect_removed, delay)
            return
        for member in sorted(self._known_members - self._peer_urls().keys()):
            self.peers.remove_peer(member)
            self._known_members.discard(member)

    # ----- sending

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages in order."""
        peers, encode = self.peers, self._encoder.encode
        now = self._replica.clock.now()
        for message in messages:
            if now >= self._introduce_at.get(message.to, now):
                self.introduce(message.to, now)
            if message.type is MessageType.SNAP:
                self._send_snapshot(message)
            elif message.index or not self.is_unsafe_log_start(message):
                peers.send(message.to, message_lane(message), encode(message))
            elif not self._replica.snapshots.is_sending(message.to):
                self._send_snapshot(
                    Message(MessageType.SNAP, message.to, message.sender, message.term)
                )

    def is_unsafe_log_start(self, message: Message) -> bool:
        """Return whether a snapshot must replace a message with the index 0.

        A new member would replay a log that etcd has started by etcd's rules. Our state
        may come from a replay by the legacy rules (``apply.rules``).
        """
        return message.type is MessageType.APP and any(
            is_from_etcd(entry.data) for entry in message.entries
        )

    def _send_snapshot(self, message: Message) -> None:
        components = self._replica.components
        if any(each.withholds_snapshot(message.to) for each in components):
            return
        if self._snapshot_sender is not None:
            self._snapshot_sender.send(message)

    def introduce(self, member: int, now: float) -> None:
        """Send this member's peer URLs to another member (invariant 3)."""
        replica = self._replica
        self._introduce_at[member] = now + replica.settings.election_timeout_s
        local_member = replica.cluster.member(
            replica.member_id
        ) or membership_pb2.Member(
            ID=replica.member_id,
            raft_attributes=membership_pb2.RaftAttributes(
                peer_urls=replica.settings.peer_urls
            ),
        )
        payload = INTRODUCTION + local_member.SerializeToString()
        self.peers.send(member, Lane.CONTROL, payload)

    def is_reachable(self, member: int) -> bool:
        """Return whether the link to a member is open."""
        return self.peers.stats(member).connected

    def send_call(self, member: int, payload: bytes) -> bool:
        """Send a ``PeerCalls`` payload."""
        lane = Lane.CONTROL if len(payload) <= SMALL_CALL_BYTES else Lane.LOG
        return self.peers.send(member, lane, payload)

    # ----- receiving

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        """See ``PeerHandler``."""
        if payload[:1] == CALL:
            self._replica.receive_call(sender, payload)
            return
        if payload[:1] == INTRODUCTION:
            self._on_announcement(sender, payload)
            return
        try:
            message = decode_message(payload)
        except TransportError as exc:
            LOG.warn("malformed message", member=f"{sender:x}", error=f"{exc}")
            return
        if message.to != self._replica.member_id:
            LOG.warn("misrouted message", member=f"{sender:x}", to=f"{message.to:x}")
        else:
            self._replica.receive((message,))

    def may_call(self, sender: int) -> bool:
        """See invariant 5. With an external log, the log says who is a peer."""
        replica = self._replica
        if not replica.auth.enabled or replica.has_external_log:
            return True
        return any(member.id == sender for member in peer_status.known_members(replica))

    def _on_announcement(self, sender: int, payload: bytes) -> None:
        try:
            announced = membership_pb2.Member.FromString(payload[1:])
        except DecodeError as exc:
            LOG.warn("malformed announcement", member=f"{sender:x}", error=f"{exc}")
            return
        if sender == announced.ID:
            self.on_introduced(sender, list(announced.raft_attributes.peer_urls))

    def on_introduced(self, member: int, urls: Sequence[str]) -> None:
        """See ``PeerHandler``. Announcements from known members are ignored."""
        if (
            urls
            and member not in self._known_members
            and len(self._unknown_members) < UNKNOWN_MEMBERS_MAX
        ):
            LOG.info("discovered a member", member=f"{member:x}", urls=urls)
            self._unknown_members[member] = urls
            self.update_links()

    def on_stream(self, stream: IncomingStream) -> None:
        """See ``PeerHandler``."""
        if self._streams is None:
            stream.refuse("the member is stopping")
        else:
            self._streams.receive(stream)

    def on_unreachable(self, member: int) -> None:
        """See ``PeerHandler``."""
        replica = self._replica
        if not replica.stopped:
            replica.consensus.report_unreachable(member)
            replica.shell.request_pump()

    def on_refused(self, member: int, reason: str) -> None:
        """See ``PeerHandler`` and invariant 2."""
        if reason.startswith(OTHER_CLUSTER) and f"{NO_CLUSTER:x}" in reason:
            LOG.info("a peer has not joined yet; see its log", member=f"{member:x}")
            return
        LOG.warn("rejected by peer", member=f"{member:x}", reason=reason)
        if reason == REMOVED:
            self._replica.membership.removal.on_rejected(member)
        elif reason.startswith(OTHER_CLUSTER):
            self.on_other_cluster(member)

    def on_other_cluster(self, member: int) -> None:
        """See ``PeerHandler``. Only the operator knows which side has the right data."""
        now = self._replica.clock.now()
        if now >= self._advise_at and not self._replica.has_external_log:
            self._advise_at = now + ADVICE_INTERVAL_S
            LOG.error(
                "refusing a member that did not start from the same state, "
                f"--initial-cluster and token as this one; {OTHER_ORIGIN_ADVICE}",
                member=f"{member:x}",
            )

    def admit(self, member: int) -> str:
        """See ``PeerHandler`` and invariant 2."""
        self.is_called = True
        self._replica.events.peer_connected.notify(member)
        return REMOVED if self._replica.membership.removal.rejects(member) else ""

    def on_question(self, question: bytes) -> bytes:
        """Return the member list to a member that wants to join, or our status."""
        replica = self._replica
        if question == peer_status.STATUS_REQUEST:
            identities = (each.identity_status() for each in replica.components)
            identity = next(filter(None, identities), None)
            status = peer_status.describe_status(replica, identity)
            return peer_status.encode_peer_status(status)
        if question != MEMBER_LIST_REQUEST:
            responses = (each.on_question(question) for each in replica.components)
            return next(filter(None, responses), b"")
        response = rpc_pb2.MemberListResponse(members=replica.members())
        response.header.cluster_id = replica.cluster_id
        response.header.member_id = replica.member_id
        return response.SerializeToString()
