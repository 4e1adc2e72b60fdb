"""Peer links for a member that registers itself; see ``Roster``.

A member registers with a question (P-15), because its peers reject its links for as
long as it is removed.
"""

from __future__ import annotations

import asyncio

import msgspec
from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import REMOVED
from revstore.proto import membership_pb2
from revstore.replica.external.roster import Roster
from revstore.replica.peers.peering import Peering, PeerSettings
from revstore.replica.replica import Replica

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
        self._roster = Roster(replica)

    async def maintain(self, settings: PeerSettings) -> None:
        """Keep this member in the list, and as the leader, keep the list current."""
        replica, reported = self._replica, ""
        while not replica.stopped:
            try:
                self._roster.tick()
                problem = await self._register(settings)
            except Exception as exc:
                replica.fail(exc)
                return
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
        return self._roster.register(member).encode()

    def on_refused(self, member: int, reason: str) -> None:
        """See ``PeerHandler``. A removed member keeps running and registers again."""
        if reason != REMOVED:
            super().on_refused(member, reason)
