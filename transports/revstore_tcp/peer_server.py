"""The "tcp" implementation of ``Peers``, and its incoming connections.

Invariants:

1. No message is processed until the caller's ids and certificate have been checked and
   the handler has admitted it (P-07, P-08).
2. A new connection replaces the sender's old one for that lane. The sender has
   abandoned it, and keeping both could reorder messages (P-01).
"""

from __future__ import annotations

from revstore.errors import Code
from revstore.interfaces.peers import REMOVED, Lane, PeerHandler, PeerOptions
from revstore_net.addresses import ParseUrl
from revstore_net.errors import ProtocolError, size_error
from revstore_net.link import SOCKETS, Connector, close_all
from revstore_net.listen import BaseListener
from revstore_net.peers.base import STOPPING, BasePeers, log_rejection
from revstore_net.peers.lanes import Peer, PeerLane
from revstore_net.peers.streams import PEER_STREAMS_MAX, TOO_MANY_STREAMS, StreamReader
from revstore_tcp.framing import Flag, RecordType, record, total_length
from revstore_tcp.limits import MESSAGE_COST, RECORD_PAYLOAD_MAX, STREAM_WINDOW
from revstore_tcp.link import Link, parse_tcp_url
from revstore_tcp.messages import (
    REPLY_OK,
    TRAILER,
    GoAway,
    Hello,
    Role,
    Welcome,
    read_hello,
    read_open,
    write_end,
    write_status,
    write_welcome,
)

_MESSAGE = int(RecordType.MESSAGE)
_MORE = int(Flag.MORE)


class TcpPeers(BasePeers):
    """Connects members over the "tcp" protocol."""

    meta_bytes_max = RECORD_PAYLOAD_MAX - 64

    def __init__(
        self,
        options: PeerOptions,
        handler: PeerHandler,
        parse_url: ParseUrl = parse_tcp_url,
        listener: BaseListener | None = None,
        connector: Connector = SOCKETS,
    ) -> None:
        super().__init__(options, handler, parse_url, listener, connector)
        self.inbound: set[InboundLink] = set()

    def make_lane(self, peer: Peer, kind: Lane) -> PeerLane:
        # A sole member starts without this module.
        from revstore_tcp.peer_client import connect

        return PeerLane(peer, kind, connect)

    def _make_protocol(self) -> InboundLink:
        return InboundLink(self)

    def _disconnect_inbound(self, member: int) -> None:
        for link in tuple(self.inbound):
            if link.sender == member:
                link.go_away(GoAway.REFUSED, REMOVED)

    async def _close_inbound(self) -> None:
        await close_all(*self.inbound)


class InboundLink(Link):
    """The receiving end of a lane."""

    def __init__(self, owner: TcpPeers) -> None:
        super().__init__(is_server=True)
        self.sender = 0
        """The peer's member id, or 0 until its HELLO is accepted."""
        self.lane = Lane.CONTROL
        self._owner = owner
        self._readers: dict[int, TcpStreamReader] = {}
        self._last_stream = 0

    def end_stream(self, stream: int, status: bytes) -> None:
        """Send END and unregister the stream."""
        self.add(record(RecordType.END, stream, status))
        self._readers.pop(stream, None)
        self._assembler.drop(stream)

    def on_connect(self) -> None:
        self._owner.inbound.add(self)
        self._start_hello_timer()

    def on_disconnect(self, reason: str) -> None:
        self._owner.inbound.discard(self)
        for reader in self._readers.values():
            reader.fail(f"connection lost: {reason}")
        self._readers.clear()

    def on_record(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if not self.sender:
            self._on_first_record(kind, payload)
        elif kind == _MESSAGE:
            self._on_message(flags, stream, payload)
        elif kind == RecordType.PING:
            self._send_pong(payload)
        elif kind == RecordType.OPEN:
            self._on_open(flags, stream, payload)
        elif kind == RecordType.FINISH and (reader := self._readers.get(stream)):
            if len(payload) < TRAILER.size:
                raise ProtocolError("FINISH is too short")
            reader.on_trailer(*TRAILER.unpack_from(payload))
        elif kind == RecordType.CANCEL:
            self._assembler.drop(stream)
            if reader := self._readers.pop(stream, None):
                reader.fail("aborted by the sender")

    def _on_first_record(self, kind: int, payload: bytes) -> None:
        owner, options = self._owner, self._owner.options
        if kind == RecordType.QUESTION:
            self.add(record(RecordType.ANSWER, 0, owner.handle_query(payload, self)))
            self.close()
            return
        if kind != RecordType.HELLO:
            raise ProtocolError("the first record is not HELLO")
        hello = read_hello(payload)
        code, reason = self._authenticate(hello)
        if reason:
            log_rejection(hello.sender, self.peer_name, reason)
            self.go_away(code, reason)
            return
        for link in tuple(owner.inbound):
            if (link.sender, link.lane) == (hello.sender, hello.lane):
                link.abort()
        self.sender, self.lane = hello.sender, Lane(hello.lane)
        self._cancel_timer()
        self.enable_tcp_keepalive()
        welcome = Welcome(
            options.cluster_id, options.member_id, options.message_bytes_max
        )
        self.add(record(RecordType.WELCOME, 0, write_welcome(welcome)))
        owner.on_contact(self.sender)

    def _authenticate(self, hello: Hello) -> tuple[GoAway, str]:
        """Return a rejection code and reason. An empty reason admits the caller."""
        owner, sender = self._owner, hello.sender
        if hello.role is not Role.MEMBER or hello.lane > max(Lane):
            return GoAway.PROTOCOL, "a client connected to a peer URL"
        if error := owner.certificate_error(sender, self.certificate(), self.peer_host):
            return GoAway.CERTIFICATE, error
        if reason := owner.addressing_error(hello.cluster_id, hello.to, sender):
            same_cluster = hello.cluster_id == owner.options.cluster_id
            return (GoAway.MEMBER if same_cluster else GoAway.CLUSTER), reason
        if owner.closed:
            return GoAway.DRAIN, STOPPING
        return GoAway.REFUSED, owner.rejection_reason(sender)

    def _on_message(self, flags: int, stream: int, payload: bytes) -> None:
        reader = None
        if stream and (reader := self._readers.get(stream)) is None:
            return  # The stream has already ended.
        size, limit = len(payload), self._owner.options.message_bytes_max
        if flags & _MORE and not self._assembler.in_progress(stream):
            size = total_length(payload)
            if reader is not None:
                reader.check_credit()
        if size > limit:
            raise size_error("message", size, limit)
        message = self._assembler.add(_MESSAGE, flags, stream, payload)
        if message is None:
            return
        if reader is None:
            self._owner.deliver(self.sender, self.lane, message)
        else:
            self._owner.count_received(self.sender, len(message))
            reader.on_chunk(message)

    def _on_open(self, flags: int, stream: int, payload: bytes) -> None:
        if flags & _MORE or stream <= self._last_stream:
            raise ProtocolError("invalid OPEN for a peer stream")
        if self.lane is not Lane.BULK:
            raise ProtocolError("streams are only allowed on the bulk lane")
        self._last_stream = stream
        if len(self._readers) >= PEER_STREAMS_MAX:
            self.end_stream(stream, write_end(TOO_MANY_STREAMS))
            return
        meta = payload[read_open(payload).message_offset :]
        window = self._owner.options.stream_window_bytes
        reader = self._readers[stream] = TcpStreamReader(self, stream, meta, window)
        self._owner.deliver_stream(reader)


class TcpStreamReader(StreamReader):
    """The receiving end of a stream."""

    chunk_cost = MESSAGE_COST

    def __init__(
        self, link: InboundLink, stream_id: int, meta: bytes, window: int
    ) -> None:
        super().__init__(link.sender, meta, max(window, STREAM_WINDOW))
        self._link = link
        self._id = stream_id
        if window > STREAM_WINDOW:  # The writer starts with this much credit.
            self._send_credit(window - STREAM_WINDOW)

    def _send_credit(self, credit: int) -> None:
        self._link.send_credit(self._id, credit)

    def _send_accepted(self, response: bytes) -> None:
        if len(REPLY_OK) + len(response) > RECORD_PAYLOAD_MAX:
            self._send_rejected(f"the response is too large ({len(response)} bytes)")
        else:
            self._link.end_stream(self._id, REPLY_OK + response)

    def _send_rejected(self, reason: str) -> None:
        self._link.end_stream(self._id, write_status(Code.FAILED_PRECONDITION, reason))
