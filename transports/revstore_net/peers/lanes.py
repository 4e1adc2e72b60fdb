"""A peer and its outgoing lanes: queuing, reconnecting and probing."""

from __future__ import annotations

import asyncio
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Any, Generic, TypeVar

import msgspec

from revstore.errors import TransportError
from revstore.interfaces.channel import NotSent
from revstore.interfaces.peers import (
    Lane,
    LaneLimits,
    OutgoingStream,
    PeerOptions,
    PeerStats,
)
from revstore.interfaces.plugin_tools import NETWORK_BOUNDS_S, Histogram, get_logger
from revstore_net.addresses import Address
from revstore_net.errors import ProtocolError, RejectedError
from revstore_net.link import wake
from revstore_net.peers.backoff import Backoff
from revstore_net.peers.dialer import Dialer
from revstore_net.peers.streams import StreamWriter

_log = get_logger(__name__)

UNLIMITED = LaneLimits(sys.maxsize, sys.maxsize)

WriterT = TypeVar("WriterT", bound=StreamWriter)


class LaneContext(msgspec.Struct, frozen=True):
    """The settings and callbacks that a peer's lanes need."""

    loop: asyncio.AbstractEventLoop
    options: PeerOptions
    dialer: Dialer
    track: Callable[[Awaitable[None]], asyncio.Future[None]]
    """Runs work in the background, as a task that closing waits for."""
    report_unreachable: Callable[[int], None]
    report_rejected: Callable[[int, str], None]


class Peer:
    """A peer's addresses, lanes and statistics."""

    def __init__(
        self,
        context: LaneContext,
        member: int,
        addresses: list[Address],
        make_lane: Callable[[Peer, Lane], BaseLane],
    ) -> None:
        self.context = context
        self.member = member
        self.addresses = addresses
        self.lanes = [make_lane(self, kind) for kind in Lane]
        self.sent_messages = 0
        self.sent_bytes = 0
        self.received_messages = 0
        self.received_bytes = 0
        self.dropped_messages = 0
        self.send_failures = 0
        self.round_trip_s: float | None = None
        self.round_trips = Histogram(NETWORK_BOUNDS_S)

    def record_round_trip(self, seconds: float) -> None:
        self.round_trip_s = seconds
        self.round_trips.observe(seconds)

    def record_failure(self) -> None:
        self.send_failures += 1
        self.context.report_unreachable(self.member)

    def stats(self) -> PeerStats:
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


class MessageQueue:
    """A bounded queue. When empty, it accepts a message of any size (P-03)."""

    def __init__(self) -> None:
        self.messages: deque[bytes] = deque()
        self.queued_bytes = 0

    def add(self, payload: bytes, limits: LaneLimits = UNLIMITED) -> bool:
        """Queue a message, or return False if it does not fit."""
        count, size = len(self.messages), self.queued_bytes + len(payload)
        if count and (count >= limits.messages_max or size > limits.bytes_max):
            return False
        self.messages.append(payload)
        self.queued_bytes = size
        return True

    def clear(self) -> int:
        """Drop all messages and return how many there were."""
        count = len(self.messages)
        self.messages.clear()
        self.queued_bytes = 0
        return count


class BaseLane(ABC):
    """A lane to a peer."""

    def __init__(self, peer: Peer, kind: Lane) -> None:
        self.peer = peer
        self.kind = kind
        self.options = options = peer.context.options
        self._loop = peer.context.loop
        self._limits = options.limits[kind]
        self._queue = MessageQueue()
        self._task: asyncio.Future[None] | None = None
        self._backoff = Backoff(
            options.retry_min_s, options.retry_max_s, options.random
        )
        self._failure_logged = False

    @property
    def is_open(self) -> bool:
        """True if the lane is connected."""
        return False

    def start(self) -> None:  # noqa: B027 - optional hook
        """Connect eagerly."""

    def restart(self) -> None:  # noqa: B027 - optional hook
        """Reconnect because the peer's addresses have changed."""

    @abstractmethod
    def retry_now(self) -> None:
        """Skip the back-off because the peer has contacted us (P-06)."""

    @abstractmethod
    def send(self, payload: bytes) -> bool:
        """Queue a message, or return False if it is dropped."""

    async def open_stream(self, meta: bytes) -> OutgoingStream:
        """Start a stream, connecting if necessary. Raises: TransportError."""
        raise TransportError("this lane does not support streams")

    @abstractmethod
    def close(self, reason: str) -> None:
        """Close the lane permanently."""

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def _report_connected(self) -> None:
        self._backoff.reset()
        if self._failure_logged:
            self._failure_logged = False
            member = f"{self.peer.member:x}"
            _log.info("reconnected to member", member=member, lane=self.kind.name)

    def _report_failure(self, error: Exception) -> None:
        self.peer.record_failure()
        if not self._failure_logged:
            self._failure_logged = True
            _log.warn(
                "member is unreachable",
                member=f"{self.peer.member:x}",
                lane=self.kind.name,
                urls=[address.url for address in self.peer.addresses],
                reason=str(error) or type(error).__name__,
            )


class LaneConnection(ABC, Generic[WriterT]):
    """The protocol-specific part of a ``PeerLane``: one connection and its streams."""

    def __init__(self, lane: PeerLane) -> None:
        loop = lane.peer.context.loop
        self.lane = lane
        self.writers: dict[int, WriterT] = {}
        self.handshake: asyncio.Future[None] = loop.create_future()
        """Resolved when the peer accepts the connection or ``failure`` is set."""
        self.failure: asyncio.Future[TransportError] = loop.create_future()
        self._disconnected = False

    @abstractmethod
    def send(self, payload: bytes, limits: LaneLimits) -> bool:
        """Queue a message, or return False if it does not fit."""

    @abstractmethod
    def send_probe(self, number: int) -> None:
        """Send a ping. The response must be passed to ``PeerLane.on_pong``."""

    @abstractmethod
    def open_stream(self, meta: bytes) -> WriterT:
        """Start a stream and add it to ``writers``."""

    @abstractmethod
    def _close_socket(self) -> Awaitable[None]:
        """Start closing the socket. The awaitable resolves once it has closed."""

    def check_identity(self, cluster_id: int, member_id: int) -> None:
        """Raise ProtocolError unless we reached the intended member (P-07)."""
        cluster, member = self.lane.options.cluster_id, self.lane.peer.member
        if (cluster_id, member_id) != (cluster, member):
            raise ProtocolError(
                f"expected member {member:x} in cluster {cluster:x}, "
                f"but reached member {member_id:x} in cluster {cluster_id:x}"
            )

    def set_failure(self, error: TransportError) -> None:
        """Mark the connection as broken. The first error wins."""
        if not self.failure.done():
            self.failure.set_result(error)
        wake(self.handshake)

    def disconnect(self, reason: str) -> None:
        """Fail all streams and close the socket. Idempotent."""
        if not self._disconnected:
            self._disconnected = True
            for writer in tuple(self.writers.values()):
                writer.fail(f"connection lost: {reason}")
            self.lane.peer.context.track(self._close_socket())


Connect = Callable[["PeerLane", Address], Awaitable[LaneConnection[Any]]]


class LaneState(StrEnum):
    IDLE = "idle"
    """Not started. The bulk lane only connects on demand."""
    CONNECTING = "connecting"
    """Messages are queued."""
    OPEN = "open"
    PAUSED = "paused"
    """Backing off after a failure. Messages are dropped."""
    CLOSED = "closed"


class PeerLane(BaseLane):
    """A lane that maintains its own outgoing connection."""

    def __init__(self, peer: Peer, kind: Lane, connect: Connect) -> None:
        super().__init__(peer, kind)
        self._connect = connect
        self._state = LaneState.IDLE
        self._connection: LaneConnection[StreamWriter] | None = None
        """Set if and only if the state is OPEN."""
        self._attempt_done: asyncio.Future[None] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self._probe_number = 0
        self._probe_sent_at: float | None = None
        """None unless a probe is outstanding."""

    @property
    def is_open(self) -> bool:
        return self._state is LaneState.OPEN

    def start(self) -> None:
        if self._state is LaneState.IDLE:
            self._become_connecting()

    def restart(self) -> None:
        self._backoff.reset()
        if self._state not in (LaneState.IDLE, LaneState.CLOSED):
            self._disconnect("the member's address changed")
            self._become_connecting()

    def retry_now(self) -> None:
        if self._state is LaneState.PAUSED:
            self.restart()

    def send(self, payload: bytes) -> bool:
        if self._connection is not None:
            return self._connection.send(payload, self._limits)
        self.start()
        connecting = self._state is LaneState.CONNECTING
        return connecting and self._queue.add(payload, self._limits)

    async def open_stream(self, meta: bytes) -> OutgoingStream:
        self.start()
        if self._state is LaneState.CONNECTING:
            await asyncio.wait([self._attempt_done])
        if self._connection is None or self._connection.failure.done():
            raise TransportError(
                f"member {self.peer.member:x} cannot be reached; try again later"
            )
        return self._connection.open_stream(meta)

    def close(self, reason: str) -> None:
        self._state = LaneState.CLOSED
        self._disconnect(reason)

    def on_pong(self, number: int) -> None:
        """Handle a probe response."""
        if self._probe_sent_at is not None and number == self._probe_number:
            if self.kind is Lane.CONTROL:
                self.peer.record_round_trip(self._loop.time() - self._probe_sent_at)
            self._probe_sent_at = None

    async def _run(self) -> None:
        """Connect to the first reachable address; back off if the connection fails."""
        error: Exception = TransportError("the member has no addresses")
        for address in self.peer.addresses:
            connection = None
            try:
                async with asyncio.timeout(self.options.connect_timeout_s):
                    connection = await self._connect(self, address)
                    await connection.handshake
                if not connection.failure.done():
                    self._become_open(connection)
                error = await connection.failure
            except TimeoutError as exc:
                error = TransportError(str(exc) or "timed out")
            except Exception as exc:
                if not isinstance(exc, (OSError, TransportError, NotSent)):
                    _log.exception("unhandled exception in a peer connection")
                error = exc
            finally:
                if connection is not None:
                    connection.disconnect(str(error))
            if self.is_open:
                break
        self._task = None
        self._become_paused(error)

    def _become_connecting(self) -> None:
        self._state = LaneState.CONNECTING
        self._attempt_done = self._loop.create_future()
        self._task = self.peer.context.track(self._run())

    def _become_open(self, connection: LaneConnection[Any]) -> None:
        self._state = LaneState.OPEN
        self._connection = connection
        wake(self._attempt_done)
        self._report_connected()
        self._probe_sent_at = None
        self._probe(connection)
        for payload in self._queue.messages:
            connection.send(payload, UNLIMITED)  # Already checked against the limits.
        self._queue.clear()

    def _become_paused(self, error: Exception) -> None:
        self._state = LaneState.PAUSED
        self._disconnect(str(error))
        self._report_failure(error)
        if isinstance(error, RejectedError):
            self._backoff.jump_to_max()
            self.peer.context.report_rejected(self.peer.member, str(error))
        self._timer = self._loop.call_later(
            self._backoff.next_delay_s(), self._become_idle
        )

    def _become_idle(self) -> None:
        self._state = LaneState.IDLE
        if self.kind is not Lane.BULK:
            self._become_connecting()

    def _disconnect(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        wake(self._attempt_done)
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.disconnect(reason)
        self._cancel_task()
        self.peer.dropped_messages += self._queue.clear()

    def _probe(self, connection: LaneConnection[Any]) -> None:
        now, timeout_s = self._loop.time(), self.options.probe_timeout_s
        if self._probe_sent_at is None:
            self._probe_number += 1
            self._probe_sent_at = now
            connection.send_probe(self._probe_number)
        elif now - self._probe_sent_at >= timeout_s:
            connection.set_failure(
                TransportError(f"no probe response for {timeout_s} s")
            )
            return
        interval_s = self.options.probe_interval_s
        self._timer = self._loop.call_later(interval_s, self._probe, connection)
