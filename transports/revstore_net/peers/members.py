"""Links to the other members, independent of the protocol.

Invariants:

1. Each lane to a member has its own connection, opened by this member. Each lane from a
   member has one opened by that member. So a stalled lane never blocks another (P-05).
2. All callbacks are called from this module: none after ``close`` (P-12), and none
   during a method that the handler has called.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from revstore.common import logs
from revstore.common.histogram import NETWORK_BOUNDS_S, Histogram
from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import (
    QUESTION_BYTES_MAX,
    REMOVED,
    IncomingStream,
    Lane,
    OutgoingStream,
    PeerHandler,
    PeerOptions,
    Peers,
    PeerStats,
)
from revstore_net.peers.lane_states import StreamLink

_log = logs.get(__name__)


class AnyLane(Protocol):
    """A lane to a member; ``LaneStates`` for most transports. Only ``ready`` raises."""

    @property
    def is_open(self) -> bool:
        """True if the member is connected."""
        ...

    def start(self) -> None:
        """Connect without waiting for a message."""
        ...

    def hint(self) -> None:
        """Retry now: the peer has contacted us (P-06)."""
        ...

    def restart(self) -> None:
        """Reconnect: the member has new addresses."""
        ...

    def close(self, reason: str) -> Sequence[asyncio.Future[None]]:
        """Close the lane; returns futures to wait for."""
        ...

    def send(self, payload: bytes) -> bool:
        """Queue a message; False if it is dropped."""
        ...

    async def ready(self) -> StreamLink:
        """Return the connection for streams. Raises: TransportError."""
        ...


class KnownPeer:
    """Per-peer state; transports add its lanes."""

    lanes: Sequence[AnyLane]

    def __init__(
        self, owner: MemberPeers, member: int, addresses: Sequence[Any]
    ) -> None:
        self.owner = owner
        self.member = member
        self.addresses = list(addresses)
        self.sent_messages = 0
        self.sent_bytes = 0
        self.received_messages = 0
        self.received_bytes = 0
        self.dropped_messages = 0
        self.send_failures = 0
        self.round_trip_s: float | None = None
        self.round_trips = Histogram(NETWORK_BOUNDS_S)

    def stats(self) -> PeerStats:
        """Statistics of the links."""
        return PeerStats(
            sent_messages=self.sent_messages,
            sent_bytes=self.sent_bytes,
            received_messages=self.received_messages,
            received_bytes=self.received_bytes,
            dropped_messages=self.dropped_messages,
            send_failures=self.send_failures,
            round_trip_s=self.round_trip_s,
            round_trips=self.round_trips,
            connected=self.lanes[Lane.CONTROL].is_open,
        )


class MemberPeers(Peers):
    """See ``Peers``; subclasses implement opening and accepting connections."""

    meta_bytes_max: int
    """Maximum length of a stream's description, which is sent in one piece."""

    def __init__(self, options: PeerOptions, handler: PeerHandler) -> None:
        self.loop = asyncio.get_running_loop()
        self.options = options
        self._handler = handler
        self._urls: tuple[str, ...] = ()
        self._peers: dict[int, KnownPeer] = {}
        self._removed: set[int] = set()
        self._unreachable: set[int] = set()
        self._closed = False

    # Implemented by the transport.

    @abstractmethod
    def parse_url(self, url: str) -> Any:
        """Parse the address of a member; it has ``url``, ``host`` and ``tls``.

        Raises:
            ConfigError: the URL is invalid; the message shows the valid forms.
        """

    @property
    @abstractmethod
    def can_use_tls(self) -> bool:
        """True if this member has a client certificate for other members."""

    @abstractmethod
    def make_peer(self, member: int, addresses: Sequence[Any]) -> KnownPeer:
        """Make the state of a member with its lanes, none of them started."""

    @abstractmethod
    def end_arrivals_of(self, member: int) -> None:
        """Close the connections from a removed member."""

    def close_lanes(self) -> list[asyncio.Future[None]]:
        """Close all lanes to other members; returns futures to wait for."""
        self._closed = True
        waits: list[asyncio.Future[None]] = []
        for peer in self._peers.values():
            for lane in peer.lanes:
                waits += lane.close("this member is stopping")
        self._peers.clear()
        return waits

    # Implements ``Peers``.

    def addresses(self) -> Sequence[str]:
        return self._urls

    def set_peer(self, member: int, urls: Sequence[str]) -> None:
        if not urls:
            raise ConfigError(f"member {member:x} has no URL; give at least one")
        addresses = [self.parse_url(url) for url in urls]
        if any(address.tls for address in addresses) and not self.can_use_tls:
            raise ConfigError(
                f"member {member:x} requires TLS, but this member has no "
                "certificate; set the peer certificate, key and trusted CA"
            )
        if self._closed:
            return
        self._removed.discard(member)
        known = self._peers.get(member)
        if known is None:
            known = self._peers[member] = self.make_peer(member, addresses)
            known.lanes[Lane.CONTROL].start()
            known.lanes[Lane.LOG].start()
        elif addresses != known.addresses:
            known.addresses = addresses
            for lane in known.lanes:
                lane.restart()

    def remove_peer(self, member: int) -> None:
        self._removed.add(member)
        known = self._peers.pop(member, None)
        if known is not None:
            for lane in known.lanes:
                lane.close(REMOVED)
        self.end_arrivals_of(member)

    def send(self, to: int, lane: Lane, payload: bytes) -> bool:
        peer = self._peers.get(to)
        if peer is not None and peer.lanes[lane].send(payload):
            peer.sent_messages += 1
            peer.sent_bytes += len(payload)
            return True
        if peer is not None:
            peer.dropped_messages += 1
        self.unreachable(to)
        return False

    async def open_stream(self, to: int, meta: bytes) -> OutgoingStream:
        peer = self._peers.get(to)
        if peer is None:
            raise TransportError(f"member {to:x} is not known; nothing was sent")
        if len(meta) > self.meta_bytes_max:
            raise TransportError(
                f"{len(meta)} bytes about a stream are too many; send them in it"
            )
        link: StreamLink = await peer.lanes[Lane.BULK].ready()
        return link.open_stream(meta)

    def stats(self, member: int) -> PeerStats:
        peer = self._peers.get(member)
        return peer.stats() if peer is not None else PeerStats()

    # Called by the connections.

    def hosts_of(self, member: int) -> list[str]:
        """Return the hosts of a member."""
        known = self._peers.get(member)
        return [address.host for address in known.addresses] if known else []

    def known_hosts(self) -> list[str]:
        """Return the hosts of all members, including those that ask to join."""
        return [host for member in self._peers for host in self.hosts_of(member)]

    def addressing_error(self, cluster_id: int, to: int, sender: int) -> str:
        """Return an error if the call is not meant for us, else empty (P-07)."""
        options = self.options
        if cluster_id != options.cluster_id:
            return (
                f"cluster id mismatch: the caller is of cluster {cluster_id:x}, "
                f"this member of {options.cluster_id:x}"
            )
        if to != options.member_id:
            return (
                f"member id mismatch: the call is for member {to:x}, "
                f"this is {options.member_id:x}"
            )
        if sender in (0, options.member_id):
            return f"the caller claims to be member {sender:x}"
        return ""

    def rejection_reason(self, member: int) -> str:
        """Return the reason to reject an authenticated member, or empty."""
        if member in self._removed:
            return REMOVED
        try:
            return self._handler.admit(member)
        except Exception:
            _log.exception(
                "unhandled exception while checking a member", member=f"{member:x}"
            )
            return "internal error of the called member; its log has the cause"

    def heard_of(self, member: int) -> None:
        """Retry the lanes to a member that has just contacted this one."""
        peer = self._peers.get(member)
        if peer is not None:
            for lane in peer.lanes:
                lane.hint()

    def answer(self, question: bytes, misfit: str) -> bytes | str:
        """Answer a server that is not a member yet (P-15), or return the error."""
        if self._closed or len(question) > QUESTION_BYTES_MAX:
            return "the query is over the limit or arrived too late"
        if misfit:
            return misfit
        try:
            return self._handler.on_question(question)[:QUESTION_BYTES_MAX]
        except Exception:
            _log.exception("unhandled exception while handling a query")
            return b""

    def count_received(self, sender: int, size: int) -> None:
        """Count received bytes."""
        peer = self._peers.get(sender)
        if peer is not None:
            peer.received_messages += 1
            peer.received_bytes += size

    def deliver(self, sender: int, lane: Lane, payload: bytes) -> None:
        """Pass a message to the handler."""
        if self._closed:
            return
        self.count_received(sender, len(payload))
        try:
            self._handler.on_message(sender, lane, payload)
        except Exception:
            _log.exception(
                "unhandled exception while receiving a message", member=f"{sender:x}"
            )

    def opened(self, stream: IncomingStream) -> None:
        """Pass a new stream of another member to the handler."""
        if self._closed:
            return
        try:
            self._handler.on_stream(stream)
        except Exception:
            _log.exception(
                "unhandled exception while receiving a stream",
                member=f"{stream.sender:x}",
            )
            stream.refuse("internal error of the reading member; its log has the cause")

    def unreachable(self, member: int) -> None:
        """Report that messages were lost, once per loop iteration (P-04)."""
        if self._closed or member in self._unreachable:
            return
        self._unreachable.add(member)
        self.loop.call_soon(self._notify_unreachable, member)

    def refused(self, member: int, reason: str) -> None:
        """Report that a member has rejected this one."""
        if not self._closed:
            self.loop.call_soon(self._notify_rejected, member, reason)

    # Helpers.

    def _notify_unreachable(self, member: int) -> None:
        self._unreachable.discard(member)
        self._notify(lambda: self._handler.on_unreachable(member))

    def _notify_rejected(self, member: int, reason: str) -> None:
        self._notify(lambda: self._handler.on_refused(member, reason))

    def _notify(self, callback: Callable[[], None]) -> None:
        if self._closed:
            return
        try:
            callback()
        except Exception:
            _log.exception("unhandled exception in a peer callback")
