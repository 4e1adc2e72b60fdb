"""One lane to one member: its connection and its queue.

Invariants:

1. A message counts towards the limit from ``send`` until its frame is passed to the
   gRPC implementation, which takes one frame at a time.
2. Each attempt opens a new channel, so that the gRPC implementation's own back-off and
   shared connections have no effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from revstore.errors import TransportError
from revstore.interfaces.peers import Lane, LaneLimits, OutgoingStream
from revstore_grpc.lanes.wire import (
    Hello,
    Metadata,
    Outbox,
    Ping,
    check_welcome,
    encode,
    write_hello,
)
from revstore_net.peers.lane_states import LaneStates, State

if TYPE_CHECKING:
    from revstore_grpc.lanes.owner import Peer


class LaneLink(Protocol):
    """A connection of a lane, made by the transport (``LanePeers.make_link``)."""

    async def open(self, address: Any) -> None:
        """Connect, and check that the right member responds.

        Raises:
            TransportError: there was no response, another member responded, or it
                rejected this one.
            OSError: the member is unreachable.
        """
        ...

    async def read_in(self) -> None:
        """Read until the connection ends, which is always an error.

        Raises:
            TransportError: the reason.
        """
        ...

    def wake(self) -> None:
        """Send the pending frames (``PeerLane.next_frame``)."""
        ...

    def open_stream(self, meta: bytes) -> OutgoingStream:
        """Start a stream."""
        ...

    def give_up(self, reason: str) -> None:
        """Close the connection; ``read_in`` raises the reason."""
        ...

    def close(self, reason: str) -> Sequence[asyncio.Task[None]]:
        """Close everything; return tasks to wait for."""
        ...


class PeerLane(LaneStates[LaneLink]):
    """One lane to one member."""

    peer: Peer

    def __init__(self, peer: Peer, lane: Lane, limits: LaneLimits) -> None:
        super().__init__(peer, lane, limits)
        self._outbox = Outbox()
        self._task: asyncio.Task[None] | None = None
        """Connects, then reads until the connection ends."""
        self._probe_due = False

    # Called by the owner.

    def send(self, payload: bytes) -> bool:
        """Queue a message; return False if it is dropped."""
        if self.state is State.IDLE:
            self._become_connecting()
        elif self.state is not State.OPEN and self.state is not State.CONNECTING:
            return False
        outbox, limits = self._outbox, self._limits
        waiting = len(outbox)
        if waiting and (
            waiting >= limits.messages_max
            or outbox.held_bytes + len(payload) > limits.bytes_max
        ):
            return False
        outbox.add(payload)
        if self.link is not None:
            self.link.wake()
        return True

    # Called by the connection.

    def next_frame(self) -> bytes | None:
        """Return the next frame to send; None if the queue is empty."""
        if self._probe_due:
            self._probe_due = False
            return encode(Ping(self._probe_number))
        return self._outbox.next_frame()

    def hello(self, link: int) -> Metadata:
        """Return the metadata identifying the caller, recipient and connection."""
        options = self.peer.owner.options
        hello = Hello(
            cluster_id=options.cluster_id,
            sender=options.member_id,
            to=self.peer.member,
            lane=self.lane,
            link=link,
        )
        return write_hello(hello)

    def check(self, metadata: Mapping[str, str | bytes]) -> None:
        """Check which member has accepted a call.

        Raises:
            ProtocolError: it is not the one that was called.
        """
        peer = self.peer
        check_welcome(metadata, peer.owner.options.cluster_id, peer.member)

    # Implements ``LaneStates``.

    def _attempt(self) -> None:
        self._task = self._loop.create_task(self._run())

    def _drop(
        self, link: LaneLink | None, reason: str
    ) -> Sequence[asyncio.Future[None]]:
        tasks: list[asyncio.Future[None]] = []
        if link is not None:
            tasks += link.close(reason)
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            tasks.append(task)
        self._probe_due = False
        self.peer.dropped_messages += self._outbox.clear()
        return tasks

    def _send_probe(self, link: LaneLink, number: int) -> None:
        self._probe_due = True
        link.wake()

    def _break(self, link: LaneLink, reason: str) -> None:
        link.give_up(reason)

    # Helpers.

    async def _run(self) -> None:
        error: Exception = TransportError("no address")
        owner = self.peer.owner
        for address in self.peer.addresses:
            link = owner.make_link(self)
            try:
                async with asyncio.timeout(owner.options.connect_timeout_s):
                    await link.open(address)
                self._become_open(link)
                await link.read_in()
            except Exception as failure:
                error = self._error_to_report(failure)
            finally:
                link.close(str(error))
            if self.link is link:
                break
        self._task = None
        self._become_paused(error)
