"""Outgoing gRPC calls to peers.

A lane is one long-lived call on a dedicated connection. Each stream is a separate call
on the bulk lane's connection.
"""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from itertools import count
from time import time_ns

from revstore.errors import ApiError, TransportError
from revstore.interfaces.channel import NotSent
from revstore.interfaces.peers import LaneLimits, PeerTls
from revstore_grpc.client import ALPN, ClientLink, StreamObserver
from revstore_grpc.peer_wire import (
    CHUNK_COST_BYTES,
    LANE_PATH,
    PEER_FRAME_BYTES_MAX,
    QUERY_PATH,
    REJECTION_CODES,
    STREAM_PATH,
    Accepted,
    Credit,
    Finish,
    Hello,
    Open,
    Outbox,
    Ping,
    Rejected,
    encode,
    read_pong,
    read_response,
    read_welcome,
    write_hello,
)
from revstore_http2.events import Pairs
from revstore_http2.limits import Limits
from revstore_net.addresses import Address, parse_http_url
from revstore_net.errors import ProtocolError, RejectedError
from revstore_net.link import close_all, log_violation, wake
from revstore_net.peers.dialer import query_dialer
from revstore_net.peers.lanes import LaneConnection, PeerLane
from revstore_net.peers.streams import StreamWriter

LIMITS = Limits(
    message_bytes_max=PEER_FRAME_BYTES_MAX,
    stream_high_bytes=512 * 1024,
    stream_low_bytes=128 * 1024,
    keepalive_interval_s=0.0,  # Lanes send their own probes.
)

_link_ids = count(time_ns())
"""Seeded from the clock so that ids are unique across restarts."""


async def connect(lane: PeerLane, address: Address) -> OutboundLane:
    """Open a connection for a lane. Raises: OSError, TransportError, NotSent."""
    factory = partial(ClientLink, address, LIMITS)
    link = await lane.peer.context.dialer.dial(address, factory)
    try:
        return OutboundLane(lane, link)
    except NotSent:
        link.abort()
        raise


async def ask(url: str, query: bytes, tls: PeerTls | None, timeout_s: float) -> bytes:
    """Implement ``PeerTransport.ask``."""
    address = parse_http_url(url)
    link = None
    try:
        async with query_dialer(address, query, tls, timeout_s, ALPN) as dialer:
            link = await dialer.dial(address, partial(ClientLink, address, LIMITS))
            return await link.call(QUERY_PATH, query)
    except ApiError as error:
        raise TransportError(f"{url!r}: {error.message}") from error
    finally:
        if link is not None:
            link.shutdown()
            await close_all(link)


class OutboundLane(LaneConnection["GrpcStreamWriter"], StreamObserver):
    """The sending end of a lane.

    Messages stay in the bounded outbox until the HTTP/2 connection has room for them.
    """

    def __init__(self, lane: PeerLane, link: ClientLink) -> None:
        super().__init__(lane)
        cluster_id, sender = lane.options.cluster_id, lane.options.member_id
        hello = Hello(cluster_id, sender, lane.peer.member, lane.kind, next(_link_ids))
        self.link = link
        self._metadata = dict(write_hello(hello))
        self._outbox = Outbox()
        self._congested = False
        self._pump_scheduled = False
        self._id = link.start(LANE_PATH, None, self._metadata)
        link.streams[self._id] = self

    def send(self, payload: bytes, limits: LaneLimits) -> bool:
        if not self._pump_scheduled:
            # Defer, so that messages from one event loop iteration share a frame.
            self._pump_scheduled = True
            self.link.loop.call_soon(self._pump)
        return self._outbox.add(payload, limits)

    def send_probe(self, number: int) -> None:
        self.link.connection.send(self._id, encode(Ping(number)))
        self.link.schedule_flush()

    def open_stream(self, meta: bytes) -> GrpcStreamWriter:
        try:
            stream_id = self.link.start(STREAM_PATH, None, self._metadata)
        except NotSent as error:
            raise TransportError(error.message) from error
        writer = GrpcStreamWriter(self, stream_id, meta)
        self.writers[stream_id] = self.link.streams[stream_id] = writer
        return writer

    def on_headers(self, pairs: Pairs) -> None:
        try:
            self.check_identity(*read_welcome(pairs))
        except ProtocolError as error:
            self.set_failure(error)
        wake(self.handshake)

    def on_message(self, message: bytes) -> None:
        try:
            self.lane.on_pong(read_pong(message).number)
        except ProtocolError as error:
            log_violation(f"member {self.lane.peer.member:x}", str(error))
            self.set_failure(error)

    def on_writable(self) -> None:
        self._congested = False
        self.link.loop.call_soon(self._pump)

    def on_end(self, error: ApiError | None) -> None:
        self.set_failure(_transport_error(error))

    def _pump(self) -> None:
        self._pump_scheduled = False
        if self.failure.done():
            return
        while not self._congested and (frame := self._outbox.next_frame()):
            queued = self.link.connection.send(self._id, frame)
            self._congested = queued >= LIMITS.stream_high_bytes
        self.link.schedule_flush()

    def _close_socket(self) -> Awaitable[None]:
        self.lane.peer.dropped_messages += self._outbox.clear()
        self.link.shutdown()
        return close_all(self.link)


class GrpcStreamWriter(StreamWriter, StreamObserver):
    """The sending end of a stream. The reader's credit bounds its queued output."""

    def __init__(self, parent: OutboundLane, stream_id: int, meta: bytes) -> None:
        super().__init__(parent.link.loop, parent.lane.peer.member)
        self._parent = parent
        self._id = stream_id
        self._credit = 0
        self._send(encode(Open(meta)))

    def on_headers(self, pairs: Pairs) -> None:
        try:
            self._parent.check_identity(*read_welcome(pairs))
        except ProtocolError as error:
            self.fail(str(error))

    def on_message(self, message: bytes) -> None:
        try:
            match read_response(message):
                case Credit(amount):
                    self._credit += amount
                    self.on_writable()
                case Accepted(response):
                    self.on_accepted(response)
                case Rejected(reason):
                    self.fail(f"rejected: {reason}")
        except ProtocolError as error:
            self.fail(str(error))

    def on_end(self, error: ApiError | None) -> None:
        self.fail(f"connection lost: {_transport_error(error)}")

    def _writable(self) -> bool:
        return self._credit > 0

    def _send_chunk(self, chunk: bytes) -> None:
        self._credit -= len(chunk) + CHUNK_COST_BYTES
        outbox = Outbox()
        outbox.add(chunk)
        while frame := outbox.next_frame():
            self._send(frame)

    def _send_trailer(self) -> None:
        self._send(encode(Finish(self._crc, self._total)))

    def _send(self, frame: bytes) -> None:
        self._parent.link.connection.send(self._id, frame)
        self._parent.link.schedule_flush()

    def _release(self) -> None:
        del self._parent.writers[self._id]
        self._parent.link.cancel(self._id)


def _transport_error(status: ApiError | None) -> TransportError:
    if status is None:
        return TransportError("the peer ended the call unexpectedly")
    kind = RejectedError if status.code in REJECTION_CODES else TransportError
    return kind(status.message or f"status {status.code}")
