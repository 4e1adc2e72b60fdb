"""The "tcp" server, which dispatches incoming calls to the service table.

Invariants:

1. Methods are called directly from ``data_received``, without creating a task.
2. Everything a client can make the server buffer is bounded: calls by
   ``concurrent_streams_max`` (if set), partial requests by PARTIAL_REQUESTS_MAX, stream
   input by credit, and stream output by ``writable``. We stop reading from a connection
   whose output is over the limit. Responses that have claimed their room do not count,
   so that small calls need not wait until they are read.
3. A misbehaving client can only break its own call or connection.
"""

from __future__ import annotations

import asyncio

from revstore.errors import STOPPED, ApiError, Code, message_too_large
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import MethodKind, ServeOptions, ServiceTable
from revstore.interfaces.transport_tools import INTERNAL_ERROR, unimplemented
from revstore_net.errors import ProtocolError
from revstore_net.inflight_requests import UNTRACKED_BYTES_MAX, InflightRequests
from revstore_net.link import CLOSE_S, wait_all, wake
from revstore_net.listen import BaseListener
from revstore_net.name_and_crl_checks import common_name
from revstore_net.server import CLIENT_NAME_KEY, LinkServer
from revstore_tcp.calls import TcpCall, TcpStream, UnaryCall
from revstore_tcp.framing import TOTAL, Flag, RecordType, record, total_length
from revstore_tcp.limits import (
    OUTPUT_BYTES_MAX,
    OUTPUT_BYTES_MIN,
    PARTIAL_REQUESTS_MAX,
    PING_STRIKES_MAX,
    RECORD_PAYLOAD_MAX,
)
from revstore_tcp.link import Link
from revstore_tcp.messages import (
    GoAway,
    OpenHeader,
    Role,
    Welcome,
    read_credit,
    read_hello,
    read_metadata,
    read_open,
    write_end,
    write_status,
    write_welcome,
)

_log = get_logger(__name__)

_OPEN = int(RecordType.OPEN)
_MESSAGE = int(RecordType.MESSAGE)
_MORE = int(Flag.MORE)
_BODY = int(Flag.BODY)

_NO_MESSAGE = ApiError(Code.INTERNAL, "revstore: the call has no message")
_TOO_MANY_PARTIAL_REQUESTS = ApiError(
    Code.RESOURCE_EXHAUSTED, "revstore: too many large requests on one connection"
)


class TcpServer(LinkServer["ServerLink"]):
    """Serves the "tcp" protocol."""

    def __init__(
        self,
        table: ServiceTable,
        options: ServeOptions,
        listener: BaseListener | None = None,
    ) -> None:
        super().__init__(table, listener)
        self.options = options
        self.methods = {path.encode(): method for path, method in table.items()}

    def make_link(self) -> ServerLink:
        return ServerLink(self)

    async def _drain_links(self, grace_s: float) -> None:
        deadline = self.loop.time() + grace_s
        goaway = write_status(GoAway.DRAIN, STOPPED.message)
        for link in tuple(self.links):
            link.add(record(RecordType.GOAWAY, 0, goaway))
            for call in tuple(link.calls.values()):
                if isinstance(call, TcpStream):
                    call.cancel(STOPPED)
            if link.calls and not link.closing and grace_s > 0:
                link.idle = self.loop.create_future()
        await wait_all([link.idle for link in self.links if link.idle], grace_s)
        # Finish any large responses that are partially sent.
        for link in tuple(self.links):
            link.flush()
            if link.sources and not link.closing:
                link.flushed = self.loop.create_future()
        left_s = max(deadline - self.loop.time(), CLOSE_S)
        await wait_all([link.flushed for link in self.links if link.flushed], left_s)
        for link in tuple(self.links):
            if not link.calls and not link.sources:
                link.go_away(GoAway.DONE, STOPPED.message)


class ServerLink(Link):
    """The server side of a connection."""

    def __init__(self, server: TcpServer) -> None:
        super().__init__(is_server=True)
        self.server = server
        self.calls: dict[int, TcpCall] = {}
        self.requests = InflightRequests(server.requests)
        # Only set while draining. Resolved once ``calls`` or ``sources`` is empty.
        self.idle: asyncio.Future[None] | None = None
        self.flushed: asyncio.Future[None] | None = None
        self._options = server.options
        self._client_name = ""
        self._got_hello = False
        self._last_stream = 0
        self._resume_scheduled = False
        self._has_partial_request = False
        self._backlogged = False
        self._last_ping_at = 0.0
        self._ping_strikes = 0

    def on_connect(self) -> None:
        self._client_name = common_name(self.certificate())
        self.server.links.add(self)
        self._start_hello_timer()

    def on_disconnect(self, reason: str) -> None:
        self.server.links.discard(self)
        self.server.backlog.set(self, 0)
        self.server.backlog.set_paused(self, False)
        self.server.partial_requests.set(self, 0)
        wake(self.flushed)
        for call in tuple(self.calls.values()):
            call.cancel()

    def on_keepalive_timeout(self) -> None:
        _log.warn("client is not responding to pings", peer=self.peer_name)

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        self.check_limits()

    def check_limits(self) -> None:
        """Update the memory accounting, and pause reading if over a limit."""
        output_bytes = self.output_bytes()
        if output_bytes + self._exempt_bytes > OUTPUT_BYTES_MIN or self._backlogged:
            self.update_backlog()
        if self._has_partial_request or self._assembler.reserved_bytes:
            reserved = 0 if self._input_paused else self._assembler.reserved_bytes
            self._has_partial_request = reserved > 0
            self.server.partial_requests.set(self, reserved)
        if self._input_paused or self.closing:
            return
        requests = self.requests
        # Requests need no credit, so the only way to pace them is not to read.
        is_full = requests.count and (requests.should_pause() or requests.is_paced)
        if output_bytes > OUTPUT_BYTES_MAX or is_full or self.is_throttled:
            self._input_paused = True
            self.transport.pause_reading()
            # If the socket is full, it is the client that does not read.
            self.server.backlog.set_paused(self, not self._paused)

    def on_throttle_changed(self) -> None:
        self.check_limits()
        self.maybe_resume_reading()

    def pause_writing(self) -> None:
        super().pause_writing()
        self.server.backlog.set_paused(self, False)

    def resume_writing(self) -> None:
        self.server.backlog.set_paused(self, self._input_paused and not self.closing)
        super().resume_writing()

    def update_backlog(self) -> None:
        held = self.output_bytes() + self._exempt_bytes + self.queued_bytes
        self._backlogged = held > OUTPUT_BYTES_MIN and not self.closing
        if self._backlogged:
            retained = self._split_sent_bytes
            self.server.backlog.set(self, held - retained, retained)
        else:
            self.server.backlog.set(self, 0)

    def on_flush(self) -> None:
        if self._backlogged:
            self.update_backlog()
        if self.flushed is not None and not self.sources:
            wake(self.flushed)
        self.maybe_resume_reading()

    def maybe_resume_reading(self) -> None:
        if not self._input_paused or self._resume_scheduled or self.requests.is_paced:
            return
        if self.is_throttled:
            return
        if self.output_bytes() <= OUTPUT_BYTES_MAX // 2 and self.requests.can_resume():
            self._resume_scheduled = True
            self.loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._resume_scheduled = False
        if self.closing:
            return
        self._input_paused = False
        self.server.backlog.set_paused(self, False)
        self._process(())
        self.check_limits()
        if not self._input_paused and not self.closing:
            self.transport.resume_reading()

    def on_record(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if not self._got_hello:
            self._on_hello(kind, payload)
        elif kind == _OPEN:
            if (error := self._on_open(flags, stream, payload)) is not None:
                self.add(record(RecordType.END, stream, write_end(error)))
        elif kind == _MESSAGE:
            self._on_message(flags, stream, payload)
        elif kind == RecordType.PING:
            self._on_ping(payload)
        elif kind in (RecordType.CREDIT, RecordType.FINISH, RecordType.CANCEL):
            self._on_control(kind, stream, payload)
        # PONG needs no handling, since any input counts as a sign of life. Unknown
        # types are ignored for forward compatibility.

    def _on_hello(self, kind: int, payload: bytes) -> None:
        if kind != RecordType.HELLO:
            raise ProtocolError("the first record is not HELLO")
        if read_hello(payload).role is not Role.CLIENT:
            raise ProtocolError("a member connected to a client URL")
        self._got_hello = True
        options = self._options
        welcome = Welcome(
            message_bytes_max=options.request_bytes_max,
            streams_max=options.concurrent_streams_max,
        )
        self.add(record(RecordType.WELCOME, 0, write_welcome(welcome)))
        self._start_keepalive(options.keepalive_interval_s, options.keepalive_timeout_s)

    def _on_open(self, flags: int, stream: int, payload: bytes) -> ApiError | None:
        """Handle all or part of an OPEN. Return an error to reject the call."""
        if stream > self._last_stream:
            self._last_stream = stream
            if flags & _MORE:
                total = total_length(payload)
                size = total - read_open(payload[TOTAL.size :]).message_offset
                if (error := self._size_error(size, total)) is None:
                    self._assembler.add(_OPEN, flags, stream, payload)
                return error
        else:
            if not self._assembler.in_progress(stream):
                return None  # The call was already rejected or cancelled.
            if (complete := self._assembler.add(_OPEN, flags, stream, payload)) is None:
                return None
            payload = complete
        head = read_open(payload)
        return self._start_call(flags, stream, head, payload[head.message_offset :])

    def _size_error(self, size: int, reserve: int) -> ApiError | None:
        """Check the message size, and that ``reserve`` bytes fit in the reassembler."""
        limit = self._options.request_bytes_max
        if size > limit:
            return message_too_large(size, limit)
        budget = PARTIAL_REQUESTS_MAX * (limit + RECORD_PAYLOAD_MAX)
        if self._assembler.reserved_bytes + reserve > budget:
            return _TOO_MANY_PARTIAL_REQUESTS
        return None

    def _start_call(
        self, flags: int, stream: int, head: OpenHeader, message: bytes
    ) -> ApiError | None:
        server, streams_max = self.server, self._options.concurrent_streams_max
        if len(message) > self._options.request_bytes_max:
            return message_too_large(len(message), self._options.request_bytes_max)
        if server.draining:
            return STOPPED
        if (method := server.methods.get(head.path)) is None:
            return unimplemented(server.services, head.path.decode(errors="replace"))
        if streams_max and len(self.calls) >= streams_max:
            text = f"revstore: more than {streams_max} calls on one connection"
            return ApiError(Code.RESOURCE_EXHAUSTED, text)
        metadata = read_metadata(head.metadata) if head.metadata else {}
        if self._client_name:
            metadata[CLIENT_NAME_KEY] = self._client_name
        if "token" in metadata or "authorization" in metadata:
            self.last_metadata = metadata
        if not flags & _BODY and method.kind is not MethodKind.BIDI_STREAM:
            return _NO_MESSAGE
        call: TcpCall
        if method.kind is MethodKind.UNARY:
            assert method.unary is not None
            call = UnaryCall(self, stream, metadata)
            try:
                method.unary(call, message)
            except Exception:
                _log.exception("unhandled exception in a call", path=method.path)
                call.fail(INTERNAL_ERROR)
            if call.done:
                return None
            self.calls[stream] = call
            if len(message) > UNTRACKED_BYTES_MAX:
                call.count_request(len(message))
        else:
            call = self.calls[stream] = TcpStream(self, stream, metadata)
            call.open(method)
            if flags & _BODY:
                call.on_message(message)
        if head.timeout_ms:
            call.start_timer(head.timeout_ms / 1000)
        return None

    def _on_message(self, flags: int, stream: int, payload: bytes) -> None:
        if stream > self._last_stream:
            raise ProtocolError(f"received a message for unknown stream {stream}")
        call = self.calls.get(stream)
        if not isinstance(call, TcpStream) or call.done:
            self._assembler.drop(stream)
            return
        if not self._assembler.in_progress(stream):
            call.check_credit()
            total = total_length(payload) if flags & _MORE else 0
            if (error := self._size_error(total or len(payload), total)) is not None:
                call.cancel(error)
                return
        message = self._assembler.add(_MESSAGE, flags, stream, payload)
        if message is not None:
            call.on_message(message)

    def _on_control(self, kind: int, stream: int, payload: bytes) -> None:
        if stream > self._last_stream:
            raise ProtocolError(f"received a record for unknown stream {stream}")
        call = self.calls.get(stream)
        if kind == RecordType.CANCEL:
            self._assembler.drop(stream)
            if call is not None:
                call.cancel()
        elif isinstance(call, TcpStream):
            if kind == RecordType.CREDIT:
                call.out.grant(read_credit(payload))
            else:
                call.on_half_close()

    def _on_ping(self, payload: bytes) -> None:
        now = self.loop.time()
        too_soon = now - self._last_ping_at < self._options.keepalive_min_time_s
        self._ping_strikes = self._ping_strikes + 1 if too_soon else 0
        self._last_ping_at = now
        if self._ping_strikes > PING_STRIKES_MAX:
            self.fail(GoAway.PINGS, "too_many_pings")
        else:
            self._send_pong(payload)
