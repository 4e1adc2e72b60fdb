"""The gRPC implementation of ``Peers``, and its handlers for incoming calls.

Invariants:

1. No frame is processed until the caller's ids and certificate have been checked and
   the handler has admitted it (P-07, P-08).
2. A new lane replaces the sender's old one and fails that lane's streams. The sender
   has abandoned them (P-10), and keeping both lanes could reorder messages (P-01).
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from functools import partial

from revstore.errors import ApiError, Code
from revstore.interfaces.peers import REMOVED, Lane, PeerHandler, PeerOptions
from revstore.interfaces.transport import (
    Call,
    Method,
    MethodKind,
    Stream,
    StreamHandler,
)
from revstore_grpc.calls import GrpcStream, UnaryCall
from revstore_grpc.client import ALPN
from revstore_grpc.peer_client import connect
from revstore_grpc.peer_wire import (
    CHUNK_COST_BYTES,
    LANE_PATH,
    META_BYTES_MAX,
    PEER_FRAME_BYTES_MAX,
    QUERY_PATH,
    STREAM_PATH,
    Accepted,
    Credit,
    Finish,
    Hello,
    Inbox,
    Open,
    Part,
    Ping,
    Pong,
    Rejected,
    encode,
    read_chunk,
    read_hello,
    read_lane,
    write_welcome,
)
from revstore_grpc.server import GrpcServer
from revstore_http2.limits import Limits
from revstore_net.addresses import parse_http_url
from revstore_net.errors import ProtocolError
from revstore_net.link import HANDSHAKE_TIMEOUT_S, close_all, log_violation
from revstore_net.peers.base import STOPPING, BasePeers, log_rejection
from revstore_net.peers.lanes import Peer, PeerLane
from revstore_net.peers.streams import (
    PEER_STREAMS_MAX,
    SENDER_GONE,
    TOO_MANY_STREAMS,
    StreamReader,
)
from revstore_net.server import NULL_HANDLER

CALLS_MAX = 64
"""Calls per connection: a lane, its streams and some headroom."""
KEEPALIVE_S = 10.0
REASON_CHARS_MAX = 1000
"""Status messages are truncated to fit in the trailers."""


class GrpcPeers(BasePeers):
    """Connects members over gRPC."""

    alpn = ALPN
    meta_bytes_max = META_BYTES_MAX

    def __init__(self, options: PeerOptions, handler: PeerHandler) -> None:
        super().__init__(options, handler, parse_http_url)
        self.inbound: dict[tuple[int, Lane], InboundLane] = {}
        bidi = MethodKind.BIDI_STREAM
        methods = (
            Method(LANE_PATH, bidi, stream=partial(self._accept, InboundLane)),
            Method(STREAM_PATH, bidi, stream=partial(self._accept, InboundStream)),
            Method(QUERY_PATH, MethodKind.UNARY, unary=self._on_query),
        )
        limits = Limits(
            message_bytes_max=PEER_FRAME_BYTES_MAX,
            frame_bytes_max=PEER_FRAME_BYTES_MAX,
            stream_window_bytes=4 * PEER_FRAME_BYTES_MAX,
            streams_max=CALLS_MAX,
            preface_timeout_s=HANDSHAKE_TIMEOUT_S,
            # Detect dead peers so that their streams fail.
            keepalive_interval_s=KEEPALIVE_S,
            keepalive_timeout_s=options.probe_timeout_s,
        )
        self._server = GrpcServer({method.path: method for method in methods}, limits)

    def make_lane(self, peer: Peer, kind: Lane) -> PeerLane:
        return PeerLane(peer, kind, connect)

    def _make_protocol(self) -> asyncio.Protocol:
        return self._server.make_link()

    def _disconnect_inbound(self, member: int) -> None:
        for kind in Lane:
            if lane := self.inbound.get((member, kind)):
                lane.close(Code.PERMISSION_DENIED, REMOVED)

    async def _close_inbound(self) -> None:
        for lane in tuple(self.inbound.values()):
            lane.close(Code.UNAVAILABLE, STOPPING)
        for link in tuple(self._server.links):
            link.flush()
        await close_all(*self._server.links)

    def _accept(self, factory: type[InboundCall], stream: Stream) -> StreamHandler:
        assert isinstance(stream, GrpcStream)
        try:
            call = factory(self, stream, self._authenticate(stream))
        except ApiError as error:
            stream.fail(ApiError(error.code, error.message[:REASON_CHARS_MAX]))
            return NULL_HANDLER
        welcome = write_welcome(self.options.cluster_id, self.options.member_id)
        stream.link.connection.send_head(stream.id, welcome)
        stream.link.schedule_flush()
        return call

    def _authenticate(self, stream: GrpcStream) -> Hello:
        """Return the caller's identity, or raise ApiError to reject the call."""
        try:
            hello = read_hello(stream.metadata())
        except ProtocolError as error:
            log_violation(stream.peer(), str(error))
            raise ApiError(Code.INVALID_ARGUMENT, str(error)) from error
        if self.closed:
            raise ApiError(Code.UNAVAILABLE, STOPPING)
        link, sender = stream.link, hello.sender
        if reason := self.certificate_error(sender, link.certificate(), link.peer_host):
            code = Code.PERMISSION_DENIED
        elif reason := self.addressing_error(hello.cluster_id, hello.to, sender):
            code = Code.FAILED_PRECONDITION
        elif reason := self.rejection_reason(sender):
            code = Code.PERMISSION_DENIED
        else:
            return hello
        log_rejection(sender, stream.peer(), reason)
        raise ApiError(code, reason)

    def _on_query(self, call: Call, query: bytes) -> None:
        assert isinstance(call, UnaryCall)
        try:
            call.reply(self.handle_query(query, call.link))
        except ProtocolError as error:
            log_violation(call.peer(), str(error))
            call.fail(ApiError(Code.INVALID_ARGUMENT, str(error)))


class InboundCall(StreamHandler, ABC):
    """A call from an authenticated peer. Constructors raise ApiError to reject it."""

    def __init__(self, owner: GrpcPeers, stream: GrpcStream, hello: Hello) -> None:
        self.stream = stream
        self.hello = hello
        self._owner = owner
        self._inbox = Inbox(owner.options.message_bytes_max)
        self._closed = False

    @abstractmethod
    def _on_frame(self, data: bytes) -> None:
        """Handle a frame. Raises: ProtocolError."""

    @abstractmethod
    def _on_close(self, code: Code, reason: str) -> None:
        """Unregister the call and fail everything that depends on it."""

    def close(self, code: Code, reason: str) -> None:
        """Terminate the call. The first status wins."""
        if not self._closed:
            self._closed = True
            self._on_close(code, reason)
            self.stream.fail(ApiError(code, reason[:REASON_CHARS_MAX]))

    def on_message(self, message: bytes) -> None:
        try:
            self._on_frame(message)
        except ProtocolError as error:
            log_violation(self.stream.peer(), str(error))
            self.close(Code.INVALID_ARGUMENT, str(error))

    def on_half_close(self) -> None:
        self.close(Code.INVALID_ARGUMENT, "the caller half-closed the call")

    def on_cancel(self) -> None:
        self.close(Code.CANCELLED, SENDER_GONE)


class InboundLane(InboundCall):
    """The receiving end of a lane."""

    def __init__(self, owner: GrpcPeers, stream: GrpcStream, hello: Hello) -> None:
        super().__init__(owner, stream, hello)
        self.children: set[InboundStream] = set()
        if previous := owner.inbound.get((hello.sender, hello.lane)):
            previous.close(Code.UNAVAILABLE, "replaced by a newer connection")
        owner.inbound[hello.sender, hello.lane] = self
        owner.on_contact(hello.sender)

    def _on_frame(self, data: bytes) -> None:
        frame = read_lane(data)
        if isinstance(frame, Ping):
            self.stream.send(encode(Pong(frame.number)))
            return
        for payload in self._inbox.payloads(frame):
            if not self._closed:  # Handling a message may remove the sender.
                self._owner.deliver(self.hello.sender, self.hello.lane, payload)

    def _on_close(self, code: Code, reason: str) -> None:
        del self._owner.inbound[self.hello.sender, self.hello.lane]
        for child in tuple(self.children):
            child.close(code, reason)


class InboundStream(InboundCall):
    """A call that carries a stream. It is tied to its connection's bulk lane."""

    def __init__(self, owner: GrpcPeers, stream: GrpcStream, hello: Hello) -> None:
        super().__init__(owner, stream, hello)
        lane = owner.inbound.get((hello.sender, Lane.BULK))
        if lane is None or lane.hello.link != hello.link:
            raise ApiError(Code.UNAVAILABLE, "the stream's lane is closed")
        if len(lane.children) >= PEER_STREAMS_MAX:
            raise TOO_MANY_STREAMS.fresh()
        lane.children.add(self)
        self._lane = lane
        self._reader: GrpcStreamReader | None = None

    def complete(self, result: Accepted | Rejected) -> None:
        """Send the reader's result and close the call."""
        self._reader = None
        self.stream.send(encode(result))
        self.close(Code.ABORTED, "the stream is complete")

    def _on_frame(self, data: bytes) -> None:
        frame, reader = read_chunk(data), self._reader
        if isinstance(frame, Open):
            if reader is not None:
                raise ProtocolError("a stream was opened twice")
            if len(frame.meta) > META_BYTES_MAX:
                raise ProtocolError("stream metadata too large")
            window = self._owner.options.stream_window_bytes
            self._reader = GrpcStreamReader(self, frame.meta, window)
            self._owner.deliver_stream(self._reader)
        elif reader is None:
            raise ProtocolError("a stream must start with an Open frame")
        elif isinstance(frame, Finish):
            if not self._inbox.idle:
                raise ProtocolError("a stream ended mid-chunk")
            reader.on_trailer(frame.crc, frame.total)
        else:
            if isinstance(frame, Part) and self._inbox.idle:
                reader.check_credit()
            for chunk in self._inbox.payloads(frame):
                self._owner.count_received(self.hello.sender, len(chunk))
                reader.on_chunk(chunk)

    def _on_close(self, code: Code, reason: str) -> None:
        self._lane.children.discard(self)
        if self._reader is not None:
            self._reader.fail(reason)


class GrpcStreamReader(StreamReader):
    """The receiving end of a stream."""

    chunk_cost = CHUNK_COST_BYTES

    def __init__(self, call: InboundStream, meta: bytes, window: int) -> None:
        super().__init__(call.hello.sender, meta, window)
        self._call = call
        self._send_credit(window)

    def _send_credit(self, credit: int) -> None:
        self._call.stream.send(encode(Credit(credit)))

    def _send_accepted(self, response: bytes) -> None:
        self._call.complete(Accepted(response))

    def _send_rejected(self, reason: str) -> None:
        self._call.complete(Rejected(reason))
