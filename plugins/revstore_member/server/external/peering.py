"""Peer links for a member that registers itself; see ``Roster``.

A member registers with a question (P-15), because its peers reject its links for as
long as it is removed.

The member list may have been copied from another store, along with the cluster ID. A
member therefore sends to, and takes calls from, only those that consensus accepts as
peers (C-33). A member that asks to register also gets a link, to prove itself on.

A copy may even have a member with the same ID, whose connections would displace the
original's. So a member connects to the rest of the list only once it has been reached
at its own URL, which shows that the ID is its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.errors import ConfigError, TransportError
from revstore.interfaces.consensus import Message
from revstore.interfaces.peers import REMOVED, IncomingStream, Lane
from revstore.proto import membership_pb2
from revstore_member.replica.external.roster import EVICTION_TIMEOUTS, Roster
from revstore_member.replica.peers.peering import (
    CALL,
    UNKNOWN_MEMBERS_MAX,
    Peering,
    PeerSettings,
)
from revstore_member.replica.replica import Replica

LOG = logs.get(__name__)

REGISTER = b"register"
"""Prefix of a question, followed by a ``Registration``."""
WRONG_MEMBER = "its peer URL leads to another member"


class Registration(msgspec.Struct, frozen=True):
    """A request to be listed. The response is empty, or the reason for a refusal."""

    cluster_id: int
    leader: int
    member: bytes
    """A membershippb.Member."""


class OpenPeering(Peering):
    """Links to members that may join, leave and return at any time."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica)
        self._roster = Roster(
            settings=replica.settings,
            member_id=replica.member_id,
            shell=replica.shell,
            consensus=replica.consensus,
            cluster=replica.cluster,
            lessor=replica.lessor,
            lifecycle=replica.lifecycle,
            view=replica.view,
        )
        self._met: set[int] = set()
        """The members that have been peers or applicants."""
        self._applicants: dict[int, tuple[Sequence[str], float]] = {}
        """The URLs of unlisted members, and when their links expire."""

    async def maintain(self, settings: PeerSettings) -> None:
        """Keep this member in the list, and as the leader, keep the list current."""
        replica, reported = self._replica, ""
        while not replica.stopped:
            self._roster.tick()
            self._expire_applicants()
            problem = await self._register(settings)
            if problem and problem != reported:
                LOG.warn(
                    "cannot register with the leader; every member needs its own "
                    "--initial-advertise-peer-urls, which the others can reach",
                    leader=f"{replica.leader:x}",
                    reason=problem,
                )
            reported = problem
            await asyncio.sleep(replica.settings.heartbeat_s)

    async def _register(self, settings: PeerSettings) -> str:
        """Ask the leader to list this member, if needed; return any problem."""
        replica, cluster = self._replica, self._replica.cluster
        if replica.installing or replica.is_leader:
            return ""
        leader = cluster.member(replica.leader)
        if leader is None or cluster.member(replica.member_id) is not None:
            return ""
        member = self._roster.local_member.SerializeToString()
        request = Registration(replica.cluster_id, leader.ID, member)
        question = REGISTER + msgspec.msgpack.encode(request)
        timeout_s, problem = replica.settings.election_timeout_s, ""
        for url in leader.raft_attributes.peer_urls:
            try:
                reply = await settings.transport.ask(
                    url, question, settings.tls, timeout_s
                )
            except (TransportError, ConfigError) as exc:
                problem = f"{exc}"
            else:
                return reply.decode(errors="replace")
        return problem

    def on_question(self, question: bytes) -> bytes:
        """Handle a registration, or any question that ``Peering`` knows."""
        if not question.startswith(REGISTER):
            return super().on_question(question)
        try:
            body = question.removeprefix(REGISTER)
            request = msgspec.msgpack.decode(body, type=Registration)
            member = membership_pb2.Member.FromString(request.member)
        except (msgspec.MsgspecError, DecodeError) as exc:
            return f"malformed registration: {exc}".encode()
        replica = self._replica
        if (request.cluster_id, request.leader) != (
            replica.cluster_id,
            replica.member_id,
        ):
            return WRONG_MEMBER.encode()
        if not member.ID or not member.raft_attributes.peer_urls:
            return b"malformed registration: no member ID or peer URL"
        if replica.is_leader:
            self._add_applicant(member.ID, list(member.raft_attributes.peer_urls))
        if not replica.consensus.is_peer(member.ID):
            return b""  # It will ask again.
        return self._roster.register(member).encode()

    # ----- links

    def _peer_urls(self) -> dict[int, Sequence[str]]:
        listed, is_peer = super()._peer_urls(), self._replica.consensus.is_peer
        self._met.update(filter(is_peer, listed))
        applicants = {member: urls for member, (urls, _) in self._applicants.items()}
        if not self.is_called:
            listed = {m: urls for m, urls in listed.items() if m in self._met}
        return applicants | listed

    def admit(self, member: int) -> str:
        """See ``PeerHandler``."""
        if not self.is_called:
            # This also ends the others' back-off, before this member can be elected.
            self._replica.shell.schedule(self.update_links)
        return super().admit(member)

    def _add_applicant(self, member: int, urls: Sequence[str]) -> None:
        replica, is_new = self._replica, member not in self._applicants
        is_full = is_new and len(self._applicants) >= UNKNOWN_MEMBERS_MAX
        if is_full or not urls or member == replica.member_id:
            return
        lifetime_s = EVICTION_TIMEOUTS * replica.settings.election_timeout_s
        self._applicants[member] = urls, replica.clock.now() + lifetime_s
        self._met.add(member)
        if is_new:
            self.update_links()

    def _expire_applicants(self) -> None:
        replica, now = self._replica, self._replica.clock.now()
        for member, (_, expires_at) in list(self._applicants.items()):
            if now >= expires_at or replica.cluster.member(member) is not None:
                del self._applicants[member]
                self.update_links()

    def _maybe_link(self, member: int) -> bool:
        """Connect to a member if it has become a peer; return whether it is one."""
        is_peer = self._replica.consensus.is_peer(member)
        if is_peer and member not in self._met:
            self._met.add(member)
            self._introduce_at.pop(member, None)
            self.update_links()
        return is_peer

    def send(self, messages: Sequence[Message]) -> None:
        """See ``Peering``."""
        met, maybe_link = self._met, self._maybe_link
        super().send([m for m in messages if m.to in met or maybe_link(m.to)])

    def send_call(self, member: int, payload: bytes) -> bool:
        """See ``Peering``."""
        return self._maybe_link(member) and super().send_call(member, payload)

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        """See ``PeerHandler``. Consensus checks the senders of its own messages."""
        if payload[:1] != CALL or self._maybe_link(sender):
            super().on_message(sender, lane, payload)

    def on_introduced(self, member: int, urls: Sequence[str]) -> None:
        """See ``PeerHandler``."""
        replica = self._replica
        if replica.consensus.is_peer(member) and replica.cluster.member(member) is None:
            self._add_applicant(member, urls)

    def on_stream(self, stream: IncomingStream) -> None:
        """See ``PeerHandler``."""
        if self._replica.consensus.is_peer(stream.sender):
            super().on_stream(stream)
        else:
            stream.refuse("the sender does not use the same store")

    def on_refused(self, member: int, reason: str) -> None:
        """See ``PeerHandler``. A removed member keeps running and registers again."""
        if reason != REMOVED:
            super().on_refused(member, reason)
