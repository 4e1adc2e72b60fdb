"""Links to all other members over gRPC calls, independent of the gRPC implementation.

A call is a lane to a member, or a stream. ``revstore_net.peers.members`` has the part
that is independent of gRPC.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from itertools import count
from time import time_ns
from typing import Any

from revstore.common import logs
from revstore.errors import Code
from revstore.interfaces.peers import REMOVED, Lane, PeerHandler, PeerOptions
from revstore_grpc.lanes.arrival import LaneArrival, Refusal, log_ended
from revstore_grpc.lanes.lane import LaneLink, PeerLane
from revstore_grpc.lanes.limits import PEER_META_BYTES_MAX, PEER_STREAMS_MAX
from revstore_grpc.lanes.wire import Hello, ProtocolError, read_hello
from revstore_net.peers.members import KnownPeer, MemberPeers

_log = logs.get(__name__)


class Peer(KnownPeer):
    """Per-peer state, and the lanes to it."""

    owner: LanePeers

    def __init__(self, owner: LanePeers, member: int, addresses: Sequence[Any]) -> None:
        super().__init__(owner, member, addresses)
        self.lanes = [PeerLane(self, lane, owner.options.limits[lane]) for lane in Lane]


class LanePeers(MemberPeers):
    """See ``Peers``; subclasses implement making and accepting calls."""

    meta_bytes_max = PEER_META_BYTES_MAX

    def __init__(self, options: PeerOptions, handler: PeerHandler) -> None:
        super().__init__(options, handler)
        self._current: dict[tuple[int, Lane], LaneArrival] = {}
        """The current lanes from other members; streams belong to them."""
        self._links = count(time_ns())
        self._background: set[asyncio.Task[None]] = set()

    # Implemented by the transport.

    @abstractmethod
    def make_link(self, lane: PeerLane) -> LaneLink:
        """Make a connection for a lane, without connecting yet."""

    def end_arrivals(self) -> None:
        """End all lanes from other members."""
        for arrival in tuple(self._current.values()):
            arrival.end(Code.UNAVAILABLE, "the member is stopping")

    # Implements ``MemberPeers``.

    def make_peer(self, member: int, addresses: Sequence[Any]) -> Peer:
        return Peer(self, member, addresses)

    def end_arrivals_of(self, member: int) -> None:
        for arrival in tuple(self._current.values()):
            if arrival.sender == member:
                arrival.end(Code.PERMISSION_DENIED, REMOVED)

    # Called by the connections.

    def next_link(self) -> int:
        """Return a connection number that is unique even across restarts."""
        return next(self._links)

    def keep(self, task: asyncio.Task[None]) -> None:
        """Keep a reference to a task until it is done."""
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    def let_in(
        self,
        metadata: Iterable[tuple[str, str | bytes]] | None,
        caller: str,
        misfit: Callable[[Sequence[str]], str],
    ) -> Hello | Refusal:
        """Check a call; return the caller's identity, or the status to reject it with.

        ``misfit`` returns why the caller's certificate is not valid for these hosts of
        the member; empty if it is. Rejections are logged.
        """
        try:
            hello = read_hello(metadata)
        except ProtocolError as error:
            log_ended(caller, str(error))
            return Code.INVALID_ARGUMENT, str(error)
        refusal = self._check_caller(hello, misfit)
        if refusal is None:
            return hello
        if refusal[0] is not Code.UNAVAILABLE:
            _log.warn(
                "rejected a member",
                member=f"{hello.sender:x}",
                peer=caller,
                reason=refusal[1],
            )
        return refusal

    def admitted_lane(self, arrival: LaneArrival) -> None:
        """Register a new lane of a member, which replaces the old one."""
        key = (arrival.sender, arrival.lane)
        older = self._current.get(key)
        if older is not None:
            older.end(Code.UNAVAILABLE, "replaced by a newer connection")
        self._current[key] = arrival
        self.heard_of(arrival.sender)

    def admitted_stream(self, arrival: LaneArrival) -> Refusal | None:
        """Register a stream of a member; return a status if there are too many."""
        lane = self._current.get((arrival.sender, Lane.BULK))
        if lane is None or lane.link != arrival.link:
            return Code.UNAVAILABLE, "the lane of the stream is gone"
        if len(lane.streams) >= PEER_STREAMS_MAX:
            reason = f"more than {PEER_STREAMS_MAX} streams at once"
            return Code.RESOURCE_EXHAUSTED, reason
        lane.streams.add(arrival)
        return None

    def departed(self, arrival: LaneArrival) -> None:
        """Remove an incoming call that has ended."""
        lane = self._current.get((arrival.sender, arrival.lane))
        if lane is arrival:
            del self._current[arrival.sender, arrival.lane]
        elif lane is not None:
            lane.streams.discard(arrival)

    # Helpers.

    def _check_caller(
        self, hello: Hello, misfit: Callable[[Sequence[str]], str]
    ) -> Refusal | None:
        if self._closed:
            return Code.UNAVAILABLE, "the member is stopping"
        sender = hello.sender
        reason = self.addressing_error(hello.cluster_id, hello.to, sender)
        if reason:
            return Code.FAILED_PRECONDITION, reason
        reason = misfit(self.hosts_of(sender)) or self.rejection_reason(sender)
        return (Code.PERMISSION_DENIED, reason) if reason else None
