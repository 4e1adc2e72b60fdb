"""Keeps a member that has gone back to a legacy release from serving.

After the switch (``apply_rules``), it would apply entries by other rules than its peers.
It cannot know that, so they ignore its messages: it then gets no entries and no votes,
and never confirms the read that it needs to become ready.

A new connection may come from another program. So its first messages wait until the
member has said what it runs.
"""

from __future__ import annotations

from functools import partial

from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.interfaces.consensus import Message
from revstore.replica.damage.rebuild import REPLICATION_TYPES
from revstore.replica.peers.peering import Peering
from revstore.replica.replica import Replica
from revstore.server.apply_rules import PROGRAM, has_started

LOG = logs.get(__name__)

RETRY_S = 0.02
"""The link to a member that has just started opens soon after the one from it."""


class _Connection:
    """A member's latest connection, while it is not known to be from a current release."""

    def __init__(self) -> None:
        self.held: list[Message] = []
        self.drop_at = 0.0
        """When the held messages count as lost."""
        self.is_asking = False
        self.is_legacy = False
        self.is_reported = False


class LegacyFence:
    """Attaches itself to a member's links."""

    def __init__(self, replica: Replica, peering: Peering) -> None:
        self._replica = replica
        self._cleared = peering.cleared
        self._connections: dict[int, _Connection] = {}
        peering.on_connected = self._on_connected
        peering.on_uncleared = self._on_message

    def _on_connected(self, member: int) -> None:
        self._cleared.discard(member)
        # The lanes connect one after the other, and must not lose each other's messages.
        former = self._connections.get(member)
        self._connections[member] = connection = _Connection()
        if former is not None and former.held:
            connection.held, connection.drop_at = former.held, former.drop_at
            self._ask(member, connection)

    def _on_message(self, message: Message) -> None:
        member = message.sender
        connection = self._connections.get(member)
        if connection is None:
            connection = self._connections[member] = _Connection()
        if not self._must_wait(message):
            self._replica.receive((message,))
        elif not connection.is_legacy:
            self._hold(connection, message)
        elif not connection.is_reported:
            connection.is_reported = True
            LOG.error(
                "ignoring a member that has gone back to revstore 0.4 or earlier, which "
                "cannot follow this cluster's apply rules; upgrade it again",
                member=f"{member:x}",
            )
        if not (connection.is_asking or connection.is_legacy):
            self._ask(member, connection)

    def _must_wait(self, message: Message) -> bool:
        replica = self._replica
        # A leader may know of a return to the legacy rules that this member has missed.
        if message.type in REPLICATION_TYPES:
            return False
        if replica.installing or replica.auth.is_legacy:
            return False
        # A new member's own announcement restores the legacy rules, if it needs them.
        member = replica.cluster.member(message.sender)
        return member is not None and has_started(member)

    def _hold(self, connection: _Connection, message: Message) -> None:
        if not connection.held:
            timeout_s = self._replica.settings.election_timeout_s
            connection.drop_at = self._replica.clock.now() + timeout_s
        connection.held.append(message)

    def _ask(self, member: int, connection: _Connection) -> None:
        connection.is_asking = True
        timeout_s = self._replica.settings.election_timeout_s
        done = partial(self._on_response, member, connection)
        self._replica.calls.call(member, PROGRAM, b"", timeout_s, done)

    def _on_response(
        self, member: int, connection: _Connection, response: bytes | ApiError
    ) -> None:
        replica = self._replica
        if replica.stopped or self._connections.get(member) is not connection:
            return
        if isinstance(response, bytes):
            del self._connections[member]
            self._cleared.add(member)
            replica.receive(connection.held)
            return
        connection.is_legacy = response.code == Code.UNIMPLEMENTED
        if connection.is_legacy or replica.clock.now() >= connection.drop_at:
            connection.held = []
            connection.is_asking = False
        else:
            replica.shell.schedule(partial(self._ask, member, connection), RETRY_S)
