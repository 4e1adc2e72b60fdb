"""Outgoing "tcp" connections to peers."""

from __future__ import annotations

import asyncio
import struct
import sys
from collections.abc import Awaitable
from functools import partial
from itertools import count

from revstore.errors import ApiError, TransportError
from revstore.interfaces.peers import LaneLimits, PeerTls
from revstore_net.addresses import Address
from revstore_net.errors import ProtocolError, RejectedError
from revstore_net.link import Connector, fail_future, wake
from revstore_net.peers.dialer import query_dialer
from revstore_net.peers.lanes import LaneConnection, PeerLane
from revstore_net.peers.streams import StreamWriter
from revstore_tcp.framing import RecordType, record
from revstore_tcp.link import Link
from revstore_tcp.messages import (
    TRAILER,
    GoAway,
    Hello,
    Role,
    read_credit,
    read_end,
    read_goaway,
    read_welcome,
    write_hello,
    write_open,
)
from revstore_tcp.send_queue import SendQueue

_PROBE = struct.Struct(">Q")
_REJECTIONS = {GoAway.CLUSTER, GoAway.MEMBER, GoAway.REFUSED, GoAway.CERTIFICATE}


async def connect(lane: PeerLane, address: Address) -> OutboundLink:
    """Open a connection for a lane. Raises: OSError, TransportError."""
    return await lane.peer.context.dialer.dial(address, partial(OutboundLink, lane))


async def ask(
    address: Address,
    query: bytes,
    tls: PeerTls | None,
    timeout_s: float,
    connector: Connector,
) -> bytes:
    """Implement ``PeerTransport.ask``."""
    async with query_dialer(address, query, tls, timeout_s, (), connector) as dialer:
        link = await dialer.dial(address, partial(QueryLink, query))
        try:
            return await link.response
        finally:
            link.abort()


class QueryLink(Link):
    """A connection that carries a single query (P-15)."""

    def __init__(self, query: bytes) -> None:
        super().__init__(is_server=False)
        self.response: asyncio.Future[bytes] = self.loop.create_future()
        self._query = query

    def on_connect(self) -> None:
        self._send_greeting(RecordType.QUESTION, self._query)

    def on_record(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == RecordType.GOAWAY:
            fail_future(self.response, TransportError(read_goaway(payload)[1]))
        elif kind != RecordType.ANSWER:
            raise ProtocolError("unexpected record type in the response")
        elif not self.response.done():
            self.response.set_result(payload)

    def on_disconnect(self, reason: str) -> None:
        fail_future(self.response, TransportError(reason))


class OutboundLink(Link, LaneConnection["TcpStreamWriter"]):
    """The sending end of a lane.

    A message counts toward the lane's limits until the kernel has accepted it.
    """

    def __init__(self, lane: PeerLane) -> None:
        Link.__init__(self, is_server=False)
        LaneConnection.__init__(self, lane)
        self._out = SendQueue(self, 0, credit=sys.maxsize)  # Lanes do not use credit.
        self._unflushed = 0
        self._stream_ids = count(1)

    def send(self, payload: bytes, limits: LaneLimits) -> bool:
        if self.closing:
            return False
        queued = self.output_bytes() + self._out.queued_bytes
        # One group includes the other, because messages stay in order.
        count = max(self._unflushed, len(self._out.messages))
        if queued and (
            count >= limits.messages_max or queued + len(payload) > limits.bytes_max
        ):
            return False
        self._unflushed += 1
        self._out.send(payload)
        if self._unflushed == 1:
            # The peer can work while this iteration goes on to apply and respond.
            self.write_early()
        return True

    def send_probe(self, number: int) -> None:
        self.add(record(RecordType.PING, 0, _PROBE.pack(number)))

    def open_stream(self, meta: bytes) -> TcpStreamWriter:
        stream_id = next(self._stream_ids)
        self.add(record(RecordType.OPEN, stream_id, write_open(b"", b"", 0, meta)))
        writer = self.writers[stream_id] = TcpStreamWriter(self, stream_id)
        return writer

    def on_connect(self) -> None:
        lane = self.lane
        cluster_id, sender = lane.options.cluster_id, lane.options.member_id
        hello = Hello(Role.MEMBER, lane.kind, cluster_id, sender, lane.peer.member)
        self._send_greeting(RecordType.HELLO, write_hello(hello))
        self.enable_tcp_keepalive()

    def on_disconnect(self, reason: str) -> None:
        self.set_failure(TransportError(reason))

    def on_flush(self) -> None:
        self._unflushed = 0

    def on_record(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == RecordType.PONG:
            if len(payload) == _PROBE.size:
                self.lane.on_pong(*_PROBE.unpack(payload))
        elif kind == RecordType.CREDIT:
            if writer := self.writers.get(stream):
                writer.out.grant(read_credit(payload))
        elif kind == RecordType.END:
            if writer := self.writers.get(stream):
                writer.on_end(read_end(payload))
        elif kind == RecordType.WELCOME:
            welcome = read_welcome(payload)
            self.check_identity(welcome.cluster_id, welcome.member_id)
            wake(self.handshake)
        elif kind == RecordType.GOAWAY:
            code, reason = read_goaway(payload)
            error_type = RejectedError if code in _REJECTIONS else TransportError
            self.set_failure(error_type(reason))
            self.abort()
        elif not self.handshake.done():
            raise ProtocolError("the first record is not WELCOME")

    def _close_socket(self) -> Awaitable[None]:
        self.abort()
        return self.closed


class TcpStreamWriter(StreamWriter):
    """The sending end of a stream."""

    def __init__(self, link: OutboundLink, stream_id: int) -> None:
        super().__init__(link.loop, link.lane.peer.member)
        self.out = SendQueue(link, stream_id, self.on_writable, bytes_max=1)
        self._link = link
        self._id = stream_id

    def abort(self) -> None:
        if not self._result.done():
            self._link.add(record(RecordType.CANCEL, self._id))
        super().abort()

    def on_end(self, result: bytes | ApiError) -> None:
        if isinstance(result, ApiError):
            self.fail(f"rejected: {result.message}")
        else:
            self.on_accepted(result)

    def _writable(self) -> bool:
        return self.out.writable()

    def _send_chunk(self, chunk: bytes) -> None:
        self.out.send(chunk)

    def _send_trailer(self) -> None:
        trailer = TRAILER.pack(self._crc, self._total)
        self.out.end(record(RecordType.FINISH, self._id, trailer))

    def _release(self) -> None:
        self.out.discard()
        del self._link.writers[self._id]
