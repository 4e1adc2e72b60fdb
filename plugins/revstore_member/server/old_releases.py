"""Refuses members that run a release before the previous one.

A rolling upgrade goes from one release to the next. An older member cannot know that it
is too old, so the refusal has two sides (docs/design/identity.md):

1. A starting member exits if its cluster relies on such a member. The cluster goes on as
   it did while this member was down.
2. A running member ignores such a member, which then gets no entries and no votes, and
   never confirms the read that it needs to become ready.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable
from enum import Enum, auto

from revstore.common import logs
from revstore.errors import ApiError, Code, ConfigError
from revstore.interfaces.consensus import Message, MessageType
from revstore.version import PREVIOUS_RELEASE, revstore_version
from revstore_member.replica.components import Component
from revstore_member.replica.damage.rebuild import REPLICATION_TYPES, VOTE_TYPES
from revstore_member.replica.peers import peer_status
from revstore_member.replica.replica import Replica
from revstore_member.server.messenger import PeerMessenger

LOG = logs.get(__name__)

PROGRAM = "Program"
"""The peer call. A member responds with its release, such as ``1.2.3``."""
WANTS_RELEASE = b"release"
"""The request. The previous release states its number only if this is not empty."""
NO_NUMBER = b"current"
"""The response of the releases that have the call, but state no number."""
ETCD_RESPONSE = b"etcd"
"""Stands in for the response of an etcd member, which has none; see ``EtcdCalls``."""
RETRY_S = 0.02
"""The link to a member that has just started opens soon after the one from it."""
RECHECK_S = 4.0
"""On etcd's protocol, a restarted member can send without connecting to this one."""


class Program(Enum):
    """The software that a member runs."""

    ETCD = auto()
    TOO_OLD = auto()
    """A release before the previous one, or one that states no number."""
    PREVIOUS = auto()
    """It may run beside this release, and also beside one that may not."""
    RECENT = auto()
    """This release, or a later one."""
    UNKNOWN = auto()
    """The member did not respond, or a proxy did in its place."""


def serve_program(replica: Replica) -> None:
    """Respond to the call with this release's number."""
    release = revstore_version().encode()
    replica.calls.serve(
        PROGRAM,
        lambda _sender, _body, respond: respond(release),
        # A member that lags does not list its leader, and needs it to catch up.
        is_public=True,
    )


def identify(response: bytes | ApiError) -> Program:
    """Return the program that a response to the call stands for."""
    if isinstance(response, ApiError):
        lacks_call = response.code == Code.UNIMPLEMENTED
        return Program.TOO_OLD if lacks_call else Program.UNKNOWN
    if response == NO_NUMBER:
        return Program.TOO_OLD
    if response == ETCD_RESPONSE:
        return Program.ETCD
    release = _parse_release(response)
    if not release:
        return Program.UNKNOWN
    if release >= _parse_release(revstore_version().encode()):
        return Program.RECENT
    if release >= _parse_release(PREVIOUS_RELEASE.encode()):
        return Program.PREVIOUS
    return Program.TOO_OLD


def _parse_release(text: bytes) -> tuple[int, ...]:
    """Return the major and minor number, or nothing. A patch changes no protocol."""
    match = re.match(rb"(\d{1,9})\.(\d{1,9})\.\d", text)
    return tuple(map(int, match.groups())) if match else ()


class ReleaseCheck(Component):
    """Holds a member's messages back until it is known to run a recent release."""

    def __init__(self, replica: Replica, messenger: PeerMessenger) -> None:
        self._replica = replica
        self._messenger = messenger
        self._has_connections = not messenger.peers.transport.capabilities.etcd_peers
        self._too_old: set[int] = set()
        self._reported: set[int] = set()
        self._may_serve = False
        self._cleared: set[int] = set()
        """The members whose messages need no further check."""
        self._asked: set[int] = set()
        """The members that were asked since they last connected."""
        self._held: dict[int, list[Message]] = {}
        """The messages of each member that is being asked."""
        self._due: asyncio.Queue[int] = asyncio.Queue()
        replica.events.peer_connected.add(self._forget)

    async def run(self) -> None:
        """Check each member that sends a message, until canceled."""
        async with asyncio.TaskGroup() as tasks:
            if not self._has_connections:
                tasks.create_task(self._recheck_regularly())
            while True:
                tasks.create_task(self._check(await self._due.get()))

    async def ask(self, member: int) -> Program:
        """Find out what a member runs."""
        replica = self._replica
        responses: asyncio.Queue[bytes | ApiError] = asyncio.Queue()
        timeout_s = replica.settings.election_timeout_s
        done = responses.put_nowait
        replica.calls.call(member, PROGRAM, WANTS_RELEASE, timeout_s, done)
        return identify(await responses.get())

    # ----- side 1

    def check_while_starting(self) -> None:
        """Raise ConfigError if this member cannot become ready without an old one."""
        replica = self._replica
        too_old = self._too_old - self._held.keys()  # Those may have been upgraded.
        if not too_old:
            return
        voters = set(replica.consensus.status().conf_state.voters)
        has_quorum = len(voters - too_old) > len(voters) // 2
        needs_votes = voters & too_old and not (has_quorum or replica.has_external_log)
        if needs_votes or replica.leader in too_old:
            raise _refusal(too_old)

    async def check_before_serving(self) -> None:
        """Raise ConfigError if an old member leads, or its leader still counts on it."""
        await self._check_leader()
        self._may_serve = True

    async def _check_leader(self) -> None:
        replica, leader = self._replica, self._replica.leader
        if leader in (0, replica.member_id):
            return
        if await self.ask(leader) in (Program.RECENT, Program.ETCD):
            return
        others = list(set(replica.member_ids) - {replica.member_id})
        programs = zip(
            others, await asyncio.gather(*map(self.ask, others)), strict=True
        )
        too_old = {member for member, runs in programs if runs is Program.TOO_OLD}
        if not too_old:
            return
        responses = await self._ask_for_statuses([leader])
        statuses = filter(None, map(peer_status.decode_peer_status, responses))
        if leader in too_old or any(status.active & too_old for status in statuses):
            raise _refusal(too_old)

    async def _ask_for_statuses(self, members: Iterable[int]) -> Iterable[bytes]:
        if self._replica.installing:
            return ()
        listed = filter(None, map(self._replica.cluster.member, members))
        urls = [url for member in listed for url in member.raft_attributes.peer_urls]
        return (await self._messenger.ask(urls, peer_status.STATUS_REQUEST)).values()

    # ----- side 2

    def _forget(self, member: int) -> None:
        """A new connection may come from another program."""
        self._cleared.discard(member)
        self._asked.discard(member)

    async def _recheck_regularly(self) -> None:
        """The last verdict stands meanwhile, so that a slow response delays no vote."""
        while True:
            await asyncio.sleep(RECHECK_S)
            for member in self._cleared | self._too_old:
                if member in self._replica.member_ids:
                    self._begin_check(member)
                else:
                    self._forget(member)

    def _begin_check(self, member: int) -> None:
        if member not in self._held:
            self._held[member] = []
            self._due.put_nowait(member)

    def admits(self, message: Message) -> bool:
        member = message.sender
        if member in self._cleared:
            return True
        if member not in self._asked:
            self._begin_check(member)
        is_ignored = member in self._too_old and member not in self._held
        if is_ignored or self._is_dropped_by_shared_log(message):
            self._report(member)
        if not self._must_wait(message):
            return True
        if member in self._held:
            self._held[member].append(message)
        return False

    def _is_dropped_by_shared_log(self, message: Message) -> bool:
        """Return True for a heartbeat without the ``log_term`` that a shared log requires.

        Its sender is too old, but never becomes a peer, so it cannot be asked.
        """
        replica = self._replica
        is_heartbeat = message.type is MessageType.HEARTBEAT_RESP
        if not replica.has_external_log or not is_heartbeat or message.log_term:
            return False
        return not replica.consensus.is_peer(message.sender)

    def _must_wait(self, message: Message) -> bool:
        replica = self._replica
        # Others have elected that leader, and following it is better than an outage.
        if message.type in REPLICATION_TYPES or message.sender == replica.leader:
            return False
        if message.sender in self._too_old:
            return not self._makes_sender_callable(message)
        # On an external log, a member can be called only after its first messages.
        if replica.has_external_log or replica.installing:
            return False
        # On etcd's protocol, any message may come in a request of its own, which counts
        # as a new connection. That must not delay clients, but may delay a vote.
        return self._has_connections or message.type in VOTE_TYPES

    def _makes_sender_callable(self, message: Message) -> bool:
        """An external log forgets an ignored member, and a heartbeat makes it callable.

        Without that, nobody could find out that the member has been upgraded.
        """
        is_heartbeat = message.type is MessageType.HEARTBEAT_RESP
        is_being_asked = message.sender in self._held
        return self._replica.has_external_log and is_heartbeat and is_being_asked

    async def _check(self, member: int) -> None:
        program = await self._ask_patiently(member)
        replica, held = self._replica, self._held.pop(member)
        # An etcd member must not lose its vote to a proxy that blocks the question.
        is_doubtful = self._has_connections or member in self._too_old
        if program is Program.UNKNOWN and is_doubtful:
            self._asked.discard(member)
        elif program is not Program.TOO_OLD:
            self._too_old.discard(member)
            self._reported.discard(member)
            self._cleared.add(member)
            if held and not replica.stopped:
                replica.receive(held)
        else:
            self._cleared.discard(member)
            self._too_old.add(member)
            self._report(member)

    def _report(self, member: int) -> None:
        # Until then, this member may exit, and stopping another would cost the quorum.
        if self._may_serve and member not in self._reported:
            self._reported.add(member)
            LOG.error(
                f"ignoring a member that runs a release before {PREVIOUS_RELEASE}; stop "
                "it, and start it with this release and the same directory",
                member=f"{member:x}",
            )

    async def _ask_patiently(self, member: int) -> Program:
        clock = self._replica.clock
        give_up_at = clock.now() + self._replica.settings.election_timeout_s
        while True:
            self._asked.add(member)
            program = await self.ask(member)
            if not self._has_connections:
                return program
            if program is not Program.UNKNOWN and member in self._asked:
                return program
            if clock.now() >= give_up_at:
                return Program.UNKNOWN
            await asyncio.sleep(RETRY_S)


def _refusal(members: set[int]) -> ConfigError:
    names = ", ".join(f"{member:x}" for member in sorted(members))
    return ConfigError(
        f"a rolling upgrade to revstore {revstore_version()} must start from "
        f"{PREVIOUS_RELEASE}, but these members run an older release: {names}. Run "
        f"{PREVIOUS_RELEASE} on every member first, starting with this one; or stop all "
        "members, and start them with this release (see docs/upgrading.md)"
    )
