"""Connectionless and connection-oriented links between members.

Invariants:

1. Data in transit arrives even if its sender has exited, as on a real network.
2. Every payload arrives unchanged and on the link on which it was sent. On a connection
   (``StreamLink``), payloads arrive once and in order, and only a suffix can be
   lost (peer transport contract, P-01).
3. A rejected member retries after a pause, or when the other side connects.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from revstore.errors import TransportError
from revstore.interfaces.consensus import MessageType
from revstore.interfaces.peers import Lane
from revstore_sim.framings import FRAMINGS, NO_FRAMING, Framing
from revstore_sim.network import Network, Receiver, Route

CONTRACT = "payloads arrive unchanged"
STALL_TIMEOUT_S = 5.0
"""Time without progress before a connection or snapshot transfer is aborted."""
RETRY_S = 0.2
"""Mean retransmission interval on a broken link."""
PAUSE_S = 0.1
"""Maximum pause before reconnecting."""
REJECTION_PAUSE_S = 2.0
PROPOSAL = bytes((0x08, MessageType.PROP))
"""First bytes of a forwarded proposal."""


def open_link(network: Network, route: Route, on_broken: Callable[[], None]) -> Link:
    """Create a link to another member; ``on_broken`` is called if it breaks."""
    framing = network.framing(route)
    if framing == NO_FRAMING:
        return DatagramLink(network, route)
    return StreamLink(network, route, FRAMINGS[framing], on_broken)


def may_be_duplicated(payload: bytes) -> bool:
    """Raft messages are safe to duplicate; forwarded proposals and calls are not."""
    return payload[0] != 0 and payload[:2] != PROPOSAL


@dataclass
class DatagramLink:
    """A connectionless link, on which payloads travel independently."""

    _network: Network
    _route: Route
    _paused_until: float = 0.0
    _closed: bool = False

    def send(self, lane: Lane, payload: bytes) -> bool:
        network, profile = self._network, self._network.world.profile
        counters = network.world.counters
        if network.world.loop.now < self._paused_until:
            return False
        if network.is_cut(self._route):
            return True
        if network.chance(profile.loss):
            counters["fault: message lost"] += 1
            return True
        self._transmit(lane, payload)
        if may_be_duplicated(payload) and network.chance(profile.duplicates):
            counters["fault: message duplicated"] += 1
            self._transmit(lane, payload)
        return True

    def on_rejected(self) -> None:
        self._paused_until = self._network.world.loop.now + REJECTION_PAUSE_S

    def on_peer_connected(self) -> None:
        self._paused_until = 0.0

    def close(self) -> None:
        self._closed = True

    def _transmit(self, lane: Lane, payload: bytes) -> None:
        network, route = self._network, self._route

        def arrive() -> None:
            if self._closed or network.is_cut(route):
                return
            receiver = network.receivers.get(route[1])
            if receiver is not None:
                receiver.post(lambda: deliver(receiver))

        def deliver(receiver: Receiver) -> None:
            if receiver.admit(route[0], None):
                receiver.on_payload(route[0], lane, payload)

        network.world.loop.after(network.delay(route), arrive)


@dataclass
class StreamLink:
    """A link with one connection per lane, which is replaced when it breaks."""

    _network: Network
    _route: Route
    _framing: Callable[[], Framing]
    _on_broken: Callable[[], None]
    _connections: dict[Lane, Connection] = field(default_factory=dict)
    _paused_until: dict[Lane, float] = field(default_factory=dict)

    def send(self, lane: Lane, payload: bytes) -> bool:
        network = self._network
        if network.world.loop.now < self._paused_until.get(lane, 0.0):
            return False
        if lane not in self._connections:
            self._connections[lane] = Connection(
                network, self._route, lane, self._framing(), self._on_break
            )
            network.world.counters["connections opened"] += 1
        self._connections[lane].send(payload)
        return True

    def on_rejected(self) -> None:
        until = self._network.world.loop.now + REJECTION_PAUSE_S
        self._paused_until = dict.fromkeys(Lane, until)

    def on_peer_connected(self) -> None:
        self._paused_until.clear()

    def close(self) -> None:
        for connection in tuple(self._connections.values()):
            connection.close()

    def _on_break(self, connection: Connection) -> None:
        network, lane = self._network, connection.lane
        del self._connections[lane]
        pause = network.world.loop.now + PAUSE_S * network.random.random()
        self._paused_until[lane] = max(self._paused_until.get(lane, 0.0), pause)
        self._on_broken()


Link = DatagramLink | StreamLink


@dataclass(eq=False)
class Connection:
    """One lane's connection from a process to another member.

    It belongs to the process that receives its first bytes, and breaks when that
    process exits.
    """

    _network: Network
    _route: Route
    lane: Lane
    _framing: Framing
    _on_break: Callable[[Connection], None]
    broken: bool = False
    _receiver: Receiver | None = None
    _admitted: bool = False
    _sent: deque[bytes] = field(default_factory=deque)
    """Payloads that have not arrived yet."""
    _chunks: deque[tuple[float, bytes]] = field(default_factory=deque)
    """Bytes in transit, with their arrival times."""
    _arrival_s: float = 0.0
    _flush_requested: bool = False
    _arrival_scheduled: bool = False
    _stalled_since: float | None = None

    def send(self, payload: bytes) -> None:
        """Queue a payload; payloads queued at the same time are sent together."""
        self._sent.append(payload)
        self._framing.add(payload)
        if not self._flush_requested:
            self._flush_requested = True
            self._network.world.loop.after(0.0, self._flush)

    def close(self) -> None:
        """Break the connection; data that has not arrived is lost."""
        if self.broken:
            return
        self.broken = True
        self._chunks.clear()
        self._sent.clear()
        self._on_break(self)

    def _flush(self) -> None:
        self._flush_requested = False
        network = self._network
        if self.broken:
            return
        if network.chance(network.world.profile.breaks):
            network.world.counters["fault: connection broken"] += 1
            self.close()
            return
        data = self._framing.take()
        if not data:
            return
        for chunk in self._split(data):
            self._arrival_s = max(
                self._arrival_s, network.world.loop.now + network.delay(self._route)
            )
            self._chunks.append((self._arrival_s, self._maybe_corrupt(chunk)))
        self._schedule_arrival()

    def _split(self, data: bytes) -> Sequence[bytes]:
        """Split data into the chunks in which it arrives."""
        random = self._network.random
        if random.random() < 0.75 or len(data) < 2:
            return (data,)
        middle = random.randrange(1, len(data))
        return data[:middle], data[middle:]

    def _maybe_corrupt(self, chunk: bytes) -> bytes:
        network = self._network
        flips = network.world.profile.flips
        if not self._framing.detects_corruption or not network.chance(flips):
            return chunk
        network.world.counters["fault: bit flipped on a connection"] += 1
        # A corrupt frame length leaves the reader waiting for data that never arrives.
        network.world.loop.after(STALL_TIMEOUT_S, self.close)
        return network.flip_bit(chunk)

    def _schedule_arrival(self) -> None:
        if not self._arrival_scheduled and self._chunks:
            self._arrival_scheduled = True
            loop = self._network.world.loop
            loop.after(max(0.0, self._chunks[0][0] - loop.now), self._arrive)

    def _arrive(self) -> None:
        self._arrival_scheduled = False
        if self.broken or not self._chunks:
            return
        network, to = self._network, self._route[1]
        if network.is_cut(self._route):
            self._stall()
            return
        self._stalled_since = None
        receiver = network.receivers.get(to)
        if receiver is None or self._receiver not in (None, receiver):
            self.close()
            return
        self._receiver = receiver
        _, chunk = self._chunks.popleft()
        receiver.post(lambda: self._deliver(receiver, chunk))
        self._schedule_arrival()

    def _stall(self) -> None:
        """Hold the data until the link works again, or until a timeout."""
        loop = self._network.world.loop
        if self._stalled_since is None:
            self._stalled_since = loop.now
        if loop.now - self._stalled_since > STALL_TIMEOUT_S:
            self.close()
            return
        self._arrival_scheduled = True
        loop.after(RETRY_S * (0.5 + self._network.random.random()), self._arrive)

    def _deliver(self, receiver: Receiver, chunk: bytes) -> None:
        if self.broken:
            return
        if not self._admitted:
            self._admitted = receiver.admit(self._route[0], self)
            if not self._admitted:
                self.close()
                return
        try:
            payloads = self._framing.feed(chunk)
        except TransportError as exc:
            self._network.world.trace("net", f"a connection was closed: {exc}")
            self._network.world.counters["connections closed after corruption"] += 1
            self.close()
            return
        for payload in payloads:
            if self.broken:
                return
            sent = self._sent.popleft()
            if sent != payload:
                text = f"{payload.hex()} was received instead of {sent.hex()}"
                self._network.world.fail(CONTRACT, text)
            receiver.on_payload(self._route[0], self.lane, payload)
