"""The gRPC server, which dispatches incoming calls to the service table.

Invariants:

1. Methods are called directly from ``data_received``, without creating a task, and any
   responses they produce are flushed together afterward.
2. A misbehaving client can only break its own call or connection.
3. A deadline costs one comparison per call. Each connection has a single timer for its
   earliest expiry, and scans its open calls when that fires. Calls expire well after
   their deadline (see ``revstore_net.deadlines``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING, Any

from revstore.errors import STOPPED
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import (
    BATCH_CALLS_MAX,
    HttpHandler,
    Method,
    MethodKind,
    ServeOptions,
    ServiceTable,
    ShortStreamFunction,
    Traffic,
)
from revstore.interfaces.transport_tools import INTERNAL_ERROR, unimplemented
from revstore_grpc.calls import GrpcStream, UnaryBatch, UnaryCall
from revstore_grpc.limits import (
    CREDIT_POOL_BYTES,
    DEADLINE_RESOLUTION_S,
    HEADER_BLOCK_BYTES_MAX,
    HTTP_BODY_BYTES_MAX,
    JSON_EXPANSION,
    OUTPUT_BYTES_MAX,
    PING_ACKS_PER_S,
    PING_DELAY_MAX_S,
    PING_DELAY_S,
    PLAIN_REQUESTS_PER_TURN,
    STREAM_QUEUE_BYTES_RESUME,
)
from revstore_grpc.link import Link
from revstore_grpc.plain_http import Http2Response, HttpContext
from revstore_grpc.short_streams import HANDOVER_S, HandedOver, ShortStreams
from revstore_http2.codes import DEFAULT_FRAME_BYTES, PREFACE
from revstore_http2.events import (
    Cancelled,
    Event,
    HalfClosed,
    HttpRequest,
    MessageReceived,
    OtherProtocol,
    PingReceived,
    Request,
    RequestHead,
    Route,
    StreamStarted,
    UploadContinued,
    UploadStarted,
    Writable,
)
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from revstore_net import deadlines
from revstore_net.inflight_requests import UNTRACKED_BYTES_MAX, InflightRequests
from revstore_net.link import CLOSE_S, log_violation, wait_all
from revstore_net.name_and_crl_checks import common_name
from revstore_net.server import CLIENT_NAME_KEY, LinkServer
from revstore_net.unread_responses import SMALL_MESSAGE_BYTES, STREAM_QUEUE_BYTES_FLOOR

if TYPE_CHECKING:
    from revstore_grpc.http1 import Http1

_log = get_logger(__name__)


class GrpcServer(LinkServer["ServerLink"]):
    """Serves gRPC, as well as plain HTTP if given a handler for it."""

    def __init__(
        self,
        table: ServiceTable,
        limits: Limits,
        http: HttpHandler | None = None,
        traffic: Traffic | None = None,
    ) -> None:
        super().__init__(table)
        self.limits = limits
        self.http = http
        self.http1_only = False
        self.traffic = traffic or Traffic()
        self._routes = {path: _route(method) for path, method in table.items()}
        self._pending_acks: list[ServerLink] = []
        self._ping_delay_s = PING_DELAY_S
        self.last_replied: ServerLink | None = None

    def make_link(self) -> ServerLink:
        return ServerLink(self)

    def route(self, path: str) -> Route:
        route = self._routes.get(path)
        if route is None:
            error = unimplemented(self.services, path)
            route = Route(rejection=(error.code, error.message))
        return route

    def open_answered_streams(self) -> None:
        for link in tuple(self.links):
            link.open_answered_streams()

    def schedule_replies(self, link: ServerLink) -> None:
        """Schedule a connection's flush, and send the previous one's responses now.

        A batch completes in order of arrival, so that connection is probably done. Its
        client can then work while we apply the rest of the batch. A connection without
        another call is certainly done, so its response does not wait either.
        """
        previous, self.last_replied = self.last_replied, link
        if previous and previous.flush_scheduled and not previous.closing:
            previous.write_output()
        if not (link.calls or link.batches or link.closing):
            link.write_output()
            self.last_replied = None
            if not link.has_more_to_flush():
                return
        link.schedule_flush()

    def schedule_ping_ack(self, link: ServerLink) -> None:
        """Acknowledge the connection's pings in the next server-wide batch."""
        if not self._pending_acks:
            self.loop.call_later(self._ping_delay_s, self._ack_pings)
        self._pending_acks.append(link)

    def _ack_pings(self) -> None:
        for link in self._pending_acks:
            link.connection.ack_pings()
            link.schedule_flush()
        delay_s = len(self._pending_acks) / PING_ACKS_PER_S
        self._ping_delay_s = min(max(delay_s, PING_DELAY_S), PING_DELAY_MAX_S)
        self._pending_acks.clear()

    async def _drain_links(self, grace_s: float) -> None:
        if self.http is not None:
            self.http.drain()
        busy = [link.closed for link in tuple(self.links) if link.drain()]
        await wait_all(busy, max(grace_s, CLOSE_S / 10))


def connection_limits(options: ServeOptions) -> Limits:
    """Return the HTTP/2 limits for client connections."""
    streams_max = options.concurrent_streams_max
    extra: dict[str, Any] = {}
    if streams_max:
        extra = {"streams_max": streams_max, "advertise_streams_max": True}
    return Limits(
        message_bytes_max=options.request_bytes_max,
        unfinished_bytes_max=max(CREDIT_POOL_BYTES, 2 * options.request_bytes_max),
        plain_http=options.http is not None,
        upload_paths=options.upload_paths,
        header_block_bytes_max=HEADER_BLOCK_BYTES_MAX,
        continuations_max=HEADER_BLOCK_BYTES_MAX // DEFAULT_FRAME_BYTES + 1,
        body_bytes_max=max(
            HTTP_BODY_BYTES_MAX, JSON_EXPANSION * options.request_bytes_max
        ),
        stream_high_bytes=STREAM_QUEUE_BYTES_FLOOR,
        stream_low_bytes=STREAM_QUEUE_BYTES_RESUME,
        delay_ping_acks=True,
        ping_min_interval_s=options.keepalive_min_time_s,
        keepalive_interval_s=options.keepalive_interval_s,
        keepalive_timeout_s=options.keepalive_timeout_s,
        **extra,
    )


def _route(method: Method) -> Route:
    single = method.kind is not MethodKind.BIDI_STREAM
    may_be_short = isinstance(method.stream, ShortStreamFunction)
    return Route(method, method.counts, single=single, may_be_short=may_be_short)


def _fail_after_exception(method: Method, calls: list[UnaryCall]) -> None:
    _log.exception("unhandled exception in a call", path=method.path)
    for call in calls:
        call.fail(INTERNAL_ERROR)


class ServerLink(Link):
    """The server side of a connection."""

    connection: ServerConnection

    def __init__(self, server: GrpcServer) -> None:
        self._time = server.loop.time
        super().__init__(
            ServerConnection(server.route, server.limits, now=self._time())
        )
        self.server = server
        self.traffic = server.traffic
        self.calls: dict[int, UnaryCall] = {}
        self.batches: dict[UnaryBatch, None] = {}
        """Unfinished batches. Their calls are not in ``calls``."""
        self.streams: dict[int, GrpcStream] = {}
        self._short_streams = ShortStreams(self.connection)
        self._handover_timer: asyncio.TimerHandle | None = None
        self.senders: list[GrpcStream] = []
        """The streams that have sent a message since the last flush."""
        self.responses: dict[int, Http2Response] = {}
        self.requests = InflightRequests(server.requests)
        self.client_name = ""
        """The common name from the client's verified certificate."""
        self._http1: Http1 | None = None
        self._preface_bytes_left = len(PREFACE)
        """Bytes still needed to detect the protocol. We send nothing until then,
        because HTTP/2 frames would confuse an HTTP/1.1 client.
        """
        self._output_full = False
        self._requests_full = False
        self._plain_requests = 0
        """HTTP/2 requests other than gRPC, since the link last gave up its turn."""
        self._reading = True
        self._has_partial_request = False
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._deadline = inf
        """When the deadline timer fires. Rounding aside, no call expires earlier."""

    def on_connect(self) -> None:
        self.client_name = common_name(self.certificate())
        self.server.links.add(self)
        super().on_connect()
        if self.server.http1_only:
            self._http1 = self._make_http1()

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        if self._http1 is not None:
            self._receive_http1(self._http1, data)
            return
        self.traffic.received += len(data)
        now = self._time()
        self.flush_scheduled = True
        self._on_events(self.connection.receive(data, now), now)
        if self._preface_bytes_left > 0:
            self._preface_bytes_left -= len(data)
            if self._preface_bytes_left > 0:
                self.flush_scheduled = False
                return
        self.flush()
        if self._paused and self._unsent_bytes() > OUTPUT_BYTES_MAX:
            self._output_full = True
            self._update_reading()
        if self.requests.count and self.requests.should_pause():
            self._requests_full = True
            self._update_reading()
        if (
            self._has_partial_request
            or self.connection.buffered_bytes > SMALL_MESSAGE_BYTES
        ):
            self._limit_partial()

    def _limit_partial(self) -> None:
        """Fail some unfinished requests, before the server has to disconnect clients."""
        connection = self.connection
        allowed = max(
            self.server.partial_requests.allowance(self),
            self.server.limits.unfinished_bytes_max,
        )
        if connection.buffered_bytes > allowed:
            # Free an extra eighth, so that the next read need not search again.
            self.dispatch(connection.shed_requests(allowed - allowed // 8))
        self.track_partial(connection.buffered_bytes)

    def _on_events(
        self, events: list[Event], now: float, *, may_be_short: bool = True
    ) -> None:
        batch: list[Request] = []
        unread = iter(events)
        for event in unread:
            if batch and (
                type(event) is not Request
                or event.head is not batch[0].head
                or len(batch) == BATCH_CALLS_MAX
            ):
                self._serve(batch, now)
                batch = []
            # These occur once per call or stream, and class patterns are slow.
            if type(event) is Request:
                batch.append(event)
            elif may_be_short and (
                self._short_streams.answered
                or (type(event) is StreamStarted and event.head.route.may_be_short)
            ):
                others = self._serve_short_streams([event, *unread])
                self._on_events(others, now, may_be_short=False)
            elif type(event) is MessageReceived:
                if stream := self.streams.get(event.stream_id):
                    stream.on_message(event.message)
            elif type(event) is StreamStarted:
                self._open(event.stream_id, event.head, event.timeout_s, None)
            elif type(event) is HalfClosed:
                if stream := self.streams.get(event.stream_id):
                    stream.on_half_close()
            elif type(event) is Cancelled:
                if self.batches:
                    self._split_batches()
                stream_id = event.stream_id
                call = self.streams.get(stream_id) or self.calls.get(stream_id)
                if cancelled := call or self.responses.get(stream_id):
                    cancelled.cancel()
            else:
                self._on_rare_event(event)
        if batch:
            self._serve(batch, now)

    def _serve_short_streams(self, events: list[Event]) -> list[Event]:
        """Return the events that are left to handle."""
        others = self._short_streams.serve(events, self._answer_short_streams)
        if self.connection.queued_bytes:
            self.on_backlog(self.connection.queued_bytes)
        if self._short_streams.answered and self._handover_timer is None:
            hand_over = self.open_answered_streams
            self._handover_timer = self.loop.call_later(HANDOVER_S, hand_over)
        return others

    def _answer_short_streams(
        self, head: RequestHead, messages: Sequence[bytes]
    ) -> Sequence[bytes]:
        if self.server.draining:
            return ()
        if "token" in head.metadata or "authorization" in head.metadata:
            self.last_metadata = head.metadata
        function: ShortStreamFunction = head.route.target.stream
        try:
            return function.answer(self.call_metadata(head), messages)
        except Exception:
            # Their handlers get the messages instead.
            _log.exception("unhandled exception in a call", path=head.path)
            return ()

    def open_answered_streams(self) -> None:
        """Give each short stream that is still open its handler."""
        if self._handover_timer is not None:
            self._handover_timer.cancel()
            self._handover_timer = None
        if not self.closing:
            for event in self._short_streams.hand_over():
                self._open_answered(event)

    def write_output(self) -> None:
        while self.senders:
            self.senders.pop().end_burst()
        super().write_output()

    def _unsent_bytes(self) -> int:
        # Errors and control frames skip the streams' queues, even while we are paused.
        return self.connection.queued_bytes + self.transport.get_write_buffer_size()

    def _serve(self, requests: list[Request], now: float) -> None:
        """Serve consecutive requests that have the same headers."""
        head = requests[0].head
        if "token" in head.metadata or "authorization" in head.metadata:
            self.last_metadata = head.metadata
        method: Method = head.route.target
        if method.unary is None:
            for request in requests:
                self._open(request.stream_id, head, request.timeout_s, request.message)
            return
        method.counts.started += len(requests)
        if len(requests) > 1 and self._try_batch(method, requests, now):
            return
        for request in requests:
            call = UnaryCall(self, request.stream_id, head)
            try:
                method.unary(call, request.message)
            except Exception:
                _fail_after_exception(method, [call])
            self.track(call, request, now)

    def _try_batch(self, method: Method, requests: list[Request], now: float) -> bool:
        """Return False if the requests have to be served one by one."""
        if method.batch is None:
            return False
        batch = UnaryBatch(self, requests, now)
        messages = [request.message for request in requests]
        try:
            if not method.batch(batch, messages):
                return False
        except Exception:
            _fail_after_exception(method, batch.split())
        if batch.done:
            return True
        if max(map(len, messages)) > UNTRACKED_BYTES_MAX:
            batch.size = sum(map(len, messages))
            self.requests.add(batch.size)
        self.batches[batch] = None
        if timeouts := [r.timeout_s for r in requests if r.timeout_s is not None]:
            self._expire_by(now + deadlines.lifetime_s(min(timeouts)))
        return True

    def _split_batches(self) -> None:
        # Replace the dictionary: iterating over an emptied one costs its peak size.
        batches, self.batches = self.batches, {}
        for batch in batches:
            batch.split()

    def track(self, call: UnaryCall, request: Request, now: float) -> None:
        """Register a call, along with its size and deadline, unless it is done."""
        if call.done:
            return
        self.calls[call.id] = call
        if len(request.message) > UNTRACKED_BYTES_MAX:
            call.count_request(len(request.message))
        if request.timeout_s is not None:
            call.expires = now + deadlines.lifetime_s(request.timeout_s)
            self._expire_by(call.expires)

    def pause_writing(self) -> None:
        if self._http1 is not None:
            self._http1.paused = True
        super().pause_writing()

    def resume_writing(self) -> None:
        if self._http1 is not None:
            self._http1.on_writable()
        if self._output_full:
            self._output_full = False
            self._update_reading()
        super().resume_writing()

    def release_request(self, size: int) -> None:
        """Stop counting a completed request toward the memory limit."""
        self.requests.complete(size, self.update_intake)
        self.update_intake()

    def update_intake(self) -> None:
        """Pace large requests, and resume reading, as the requests' limits allow."""
        if self.connection.maybe_set_withholding(self.requests.is_paced):
            self.schedule_flush()
        if self._requests_full and self.requests.can_resume():
            self._requests_full = False
            self._update_reading()

    def on_backlog(self, queued_bytes: int) -> None:
        if self.closing:
            return  # It may have been evicted, and must not be counted again.
        self._backlogged = queued_bytes > 0
        self.server.backlog.set(self, queued_bytes, self.connection.retained_bytes)

    def on_http2_closed(self) -> None:
        if self._http1 is None:  # Otherwise we have merely switched protocols.
            self.close()

    def on_disconnect(self, reason: str) -> None:
        super().on_disconnect(reason)
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        if self._handover_timer is not None:
            self._handover_timer.cancel()
        if self._http1 is not None:
            self._http1.cancel()
            self._http1 = None  # Break the reference cycle.
        self.senders.clear()
        self.server.links.discard(self)
        self.server.last_replied = None
        self.server.backlog.set(self, 0)
        self.server.backlog.set_paused(self, False)
        self.server.partial_requests.set(self, 0)

    def drain(self) -> bool:
        """Stop accepting calls and cancel all streams.

        Return True if the connection will close itself once its calls complete, or
        False if there is nothing to wait for.
        """
        if self._http1 is not None:
            return self._http1.drain()
        active = self._preface_bytes_left <= 0 and not self.closing
        if active:
            self.connection.drain(self._time())
            self._schedule_tick()
            self.schedule_flush()
        self.open_answered_streams()
        for stream in tuple(self.streams.values()):
            stream.cancel(STOPPED)
        return active

    def call_metadata(self, head: RequestHead) -> Mapping[str, str]:
        """Return the request metadata, plus the client's certificate name if any."""
        if not self.client_name:
            return head.metadata
        return {**head.metadata, CLIENT_NAME_KEY: self.client_name}

    def on_event(self, event: Event) -> None:
        self._on_events([event], self._time())

    def _on_rare_event(self, event: Event) -> None:
        match event:
            case Writable():
                for writers in (self.streams, self.responses):
                    if writer := writers.get(event.stream_id):
                        writer.on_writable()
            case HandedOver():
                self._open_answered(event)
            case PingReceived():
                self.server.schedule_ping_ack(self)
            case HttpRequest():
                self._count_plain_request()
                request = event.method, event.path, event.headers, event.body
                self._make_response(event.stream_id).serve(request)
            case UploadStarted():
                self._count_plain_request()
                self._make_response(event.stream_id).serve_upload(event)
            case UploadContinued() if response := self.responses.get(event.stream_id):
                response.on_upload(event.is_complete)
            case OtherProtocol() if self.server.http is not None:
                self._http1 = self._make_http1()
                self._receive_http1(self._http1, event.data)
            case OtherProtocol():
                log_violation(self.peer_name, "the client does not speak HTTP/2")
                self.close()
            case _:
                super().on_event(event)

    def _count_plain_request(self) -> None:
        """Let the loop run after many requests, so that it can free those that ended.

        A streamed response is freed in the next iteration, and uvloop reads megabytes
        from a socket in one.
        """
        self._plain_requests += 1
        if self._plain_requests == PLAIN_REQUESTS_PER_TURN:
            self._update_reading()
            self.loop.call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._plain_requests = 0
        self._update_reading()

    def _open(
        self,
        stream_id: int,
        head: RequestHead,
        timeout_s: float | None,
        message: bytes | None,
    ) -> None:
        head.route.counts.started += 1
        if "token" in head.metadata or "authorization" in head.metadata:
            self.last_metadata = head.metadata
        stream = self._make_stream(stream_id, head, timeout_s)
        if message is not None:
            stream.on_message(message)

    def _open_answered(self, event: HandedOver) -> None:
        started = event.started
        stream = self._make_stream(started.stream_id, started.head, started.timeout_s)
        stream.notify("on_answered", event.message)

    def _make_stream(
        self, stream_id: int, head: RequestHead, timeout_s: float | None
    ) -> GrpcStream:
        """Return a stream with its handler, or one that has failed."""
        stream = GrpcStream(self, stream_id, head)
        if self.server.draining:
            stream.fail(STOPPED)
            return stream
        self.streams[stream_id] = stream
        if timeout_s is not None:
            stream.expires = self._time() + deadlines.lifetime_s(timeout_s)
            self._expire_by(stream.expires)
        stream.open(head.route.target)
        return stream

    def _final_output(self) -> bytes:
        return b"" if self._preface_bytes_left > 0 else super()._final_output()

    def _make_http1(self) -> Http1:
        from revstore_grpc.http1 import Http1  # Slow, and gRPC does not need it.

        return Http1(self._make_http_context(), self.server.limits.body_bytes_max)

    def _make_response(self, stream_id: int) -> Http2Response:
        context = self._make_http_context()
        return Http2Response(context, self.connection, self.responses, stream_id)

    def _make_http_context(self) -> HttpContext:
        # The link does not keep it, because that would be a reference cycle.
        server = self.server
        return HttpContext(
            self, self.client_name, server.http, server.backlog, self.track_partial
        )

    def _receive_http1(self, http1: Http1, data: bytes) -> None:
        http1.receive(data)
        self.track_partial(http1.buffered_bytes)

    def on_throttle_changed(self) -> None:
        if self._http1 is None:  # An HTTP/1.1 client has one call at a time.
            self._update_reading()

    def _update_reading(self) -> None:
        if self.closing:
            return
        # With full output, it is the client that does not read.
        has_had_turn = self._plain_requests >= PLAIN_REQUESTS_PER_TURN
        must_wait = self._requests_full or self.is_throttled or has_had_turn
        is_our_delay = must_wait and not self._output_full
        self.server.backlog.set_paused(self, is_our_delay)
        reading = not (self._output_full or must_wait)
        if reading == self._reading:
            return
        self._reading = reading
        self.connection.set_reading(reading)
        if reading:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()
        self.track_partial(self.connection.buffered_bytes)

    def track_partial(self, size: int) -> None:
        """Account for the memory held by partially received requests."""
        self._has_partial_request = self._reading and size > SMALL_MESSAGE_BYTES
        self.server.partial_requests.set(self, size if self._has_partial_request else 0)

    def _expire_by(self, expires: float) -> None:
        """Make sure that the deadline timer fires no later than this."""
        if expires >= self._deadline:
            return
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._deadline = expires
        self._deadline_timer = self.loop.call_at(expires, self._expire)

    def _expire(self) -> None:
        """Fail expired calls and rearm the timer."""
        self._split_batches()
        self._deadline_timer = None
        self._deadline = earliest = inf
        now = self._time()
        calls: list[UnaryCall | GrpcStream] = [*self.calls.values()]
        calls += self.streams.values()
        for call in calls:
            if call.expires <= now:
                call.cancel(deadlines.EXPIRED)
            elif call.expires < earliest:
                earliest = call.expires
        self._expire_by(max(earliest, now + DEADLINE_RESOLUTION_S))
