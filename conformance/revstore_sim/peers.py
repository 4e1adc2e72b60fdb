"""A process's links to its peers, driven by a real ``Peering``.

The bytes are exactly what a server would send. Callbacks always run in the owning
process, and never reentrantly.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore.errors import TransportError
from revstore.interfaces.consensus import Message
from revstore.interfaces.peers import REMOVED, Lane, OutgoingStream, Peers, PeerStats
from revstore_member.replica.peers.codec import decode_message
from revstore_member.replica.peers.peering import CALL, INTRODUCTION, Peering
from revstore_member.replica.replica import Replica
from revstore_sim.checkers import MessageChecker
from revstore_sim.links import Link, open_link
from revstore_sim.machine import Machine
from revstore_sim.network import Incoming, SnapshotTarget
from revstore_sim.snapshots import SnapshotSource

CHECK_EVERY = 8
"""Every Nth message is decoded again and compared with the original."""
RECONNECT_S = 2.0
"""Interval between connection attempts after a rejection."""
CALL_HEAD_BYTES = 10
"""Size of the header before the method name; see ``revstore_member.replica.peers.calls``."""


class _CheckedPeering(Peering):
    """Shows each message to ``may_send`` just before it is encoded."""

    def __init__(self, replica: Replica, may_send: Callable[[Message], bool]) -> None:
        super().__init__(replica)
        self._may_send = may_send

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if self._may_send(message):
                super().send((message,))


class SimulatedPeers(Peers):
    """``Peers`` for the lifetime of one process. Streams are not simulated."""

    def __init__(
        self,
        machine: Machine,
        replica: Replica,
        checker: MessageChecker,
        *,
        is_copy: bool,
    ) -> None:
        """A copy sends as its member, but its member's traffic goes elsewhere."""
        self._machine = machine
        self._network = network = machine.network
        self._world = machine.world
        self._replica = replica
        self._checker = checker
        self._is_copy = is_copy
        self._member = replica.member_id
        self._links: dict[int, Link] = {}
        self._removed: set[int] = set()
        self._incoming: dict[tuple[int, Lane], Incoming] = {}
        self._unreachable_pending: set[int] = set()
        self._message: Message | None = None
        """The message that the next payload should contain."""
        self._sent = 0
        self._stopped = False
        self.peering = _CheckedPeering(replica, self._may_send)
        self.peering.use(self, SnapshotSource(machine, replica, machine.generation))
        self.snapshots = SnapshotTarget(machine.schedule, replica.snapshots)
        if not is_copy:
            network.receivers[self._member] = self
        self._reconnect()

    def stop(self) -> None:
        self._stopped = True
        if not self._is_copy:
            self._network.receivers.pop(self._member, None)

    @property
    def has_links(self) -> bool:
        return bool(self._links)

    # ----- Peers

    def addresses(self) -> Sequence[str]:
        return ()

    def set_peer(self, member: int, urls: Sequence[str]) -> None:
        self._removed.discard(member)
        if member not in self._links:
            self._links[member] = open_link(
                self._network, (self._member, member), lambda: self._unreachable(member)
            )

    def remove_peer(self, member: int) -> None:
        self._removed.add(member)
        if link := self._links.pop(member, None):
            link.close()
        for (sender, _), connection in sorted(self._incoming.items()):
            if sender == member and not connection.broken:
                connection.close()
                self._reject(member, REMOVED)

    def send(self, to: int, lane: Lane, payload: bytes) -> bool:
        self._sent += 1
        counters = self._world.counters
        counters["messages sent"] += 1
        if payload[:1] == CALL:
            counters["calls between members"] += 1
        elif payload[:1] == INTRODUCTION:
            counters["introductions"] += 1
        elif self._sent % CHECK_EVERY == 0:
            counters["checked: messages as bytes"] += 1
            decoded = decode_message(payload)
            if decoded != self._message:
                text = f"{self._message} is decoded as {decoded}"
                self._world.fail("message encoding", text)
        link = self._links.get(to)
        accepted = link is not None and not self._stopped and link.send(lane, payload)
        if not accepted:
            self._unreachable(to)
        return accepted

    async def open_stream(self, to: int, meta: bytes) -> OutgoingStream:
        raise TransportError("the simulator has no streams")

    def stats(self, member: int) -> PeerStats:
        return PeerStats(connected=member in self._network.copying)

    async def close(self) -> None:
        self.stop()

    # ----- receiving

    def post(self, action: Callable[[], None]) -> None:
        if not self._stopped:
            self._machine.schedule(action)

    def admit(self, sender: int, connection: Incoming | None) -> bool:
        reason = REMOVED if sender in self._removed else self.peering.admit(sender)
        if reason:
            self._reject(sender, reason)
            return False
        if connection is not None:
            previous = self._incoming.get((sender, connection.lane))
            self._incoming[sender, connection.lane] = connection
            if previous is not None:
                previous.close()
            if link := self._links.get(sender):
                link.on_peer_connected()
        return True

    def on_payload(self, sender: int, lane: Lane, payload: bytes) -> None:
        if self._world.tracing:
            self._world.trace(self._machine.name, describe_payload(sender, payload))
        self.peering.on_message(sender, lane, payload)

    def on_rejected(self, member: int, reason: str) -> None:
        if link := self._links.get(member):
            link.on_rejected()
        self.peering.on_refused(member, reason)

    # ----- helpers

    def _may_send(self, message: Message) -> bool:
        if self._stopped:
            return False
        self._checker.check_message(message)
        self._message = message
        return True

    def _reconnect(self) -> None:
        """Reconnect after a rejection, as a real transport does.

        This only matters for members that send nothing else.
        """
        if self._stopped:
            return
        if self._replica.removed or self._replica.rebuild.active:
            now = self._replica.clock.now()
            for member in sorted(self._links):
                self.peering.introduce(member, now)
        self._world.loop.after(RECONNECT_S, self._machine.schedule, self._reconnect)

    def _reject(self, member: int, reason: str) -> None:
        """Reject a member; it is notified after a delay."""
        network, member_id = self._network, self._member
        self._world.counters["members rejected"] += 1

        def arrive() -> None:
            receiver = network.receivers.get(member)
            if receiver is not None and not network.is_cut((member_id, member)):
                receiver.post(lambda: receiver.on_rejected(member_id, reason))

        self._world.loop.after(network.delay((member_id, member)), arrive)

    def _unreachable(self, member: int) -> None:
        """Report dropped messages, coalescing simultaneous drops."""
        if self._stopped or member in self._unreachable_pending:
            return
        self._unreachable_pending.add(member)

        def report() -> None:
            self._unreachable_pending.discard(member)
            self.peering.on_unreachable(member)

        self._machine.schedule(report)


def describe_payload(sender: int, payload: bytes) -> str:
    """Format a payload for the transcript."""
    if payload[:1] == CALL:
        return f"<- call from {sender:x}: {payload[CALL_HEAD_BYTES:60]!r}"
    if payload[:1] == INTRODUCTION:
        return f"<- introduction from {sender:x}"
    message = decode_message(payload)
    text = f"<- {message.type.name} from {message.sender:x} term={message.term}"
    if message.entries:
        first, last = message.entries[0], message.entries[-1]
        text += f" entries={first.index}..{last.index}"
    text += f" index={message.index} log_term={message.log_term}"
    text += f" commit={message.commit}"
    if message.reject:
        text += f" REJECT hint={message.reject_hint}"
    if message.snapshot is not None:
        text += f" snapshot={message.snapshot.meta.index}"
    return text
