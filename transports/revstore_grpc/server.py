"""A client's connection to the server: passes calls to the service table.

Invariants:

1. A call is a plain function call while received bytes are processed, without a task.
2. Responses made while received bytes are processed are sent together afterwards.
3. Whatever a client does can only end its call or its own connection.
4. Deadlines cost one comparison per call: each connection has one timer for the
   earliest one, and checks all open calls when it fires. It fires well after the
   deadline, because the client enforces that itself (``revstore_net.deadlines``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from math import inf
from typing import Any

from revstore.common import logs
from revstore.errors import STOPPED
from revstore.interfaces.transport import (
    HttpHandler,
    Method,
    MethodKind,
    ServeOptions,
    ServiceTable,
    Traffic,
)
from revstore.interfaces.transport_tools import (
    INTERNAL_ERROR,
    services_of,
    unimplemented,
)
from revstore_grpc.calls import (
    CLIENT_NAME_KEY,
    GrpcStream,
    UnaryCall,
)
from revstore_grpc.http1 import Http1, is_secure
from revstore_grpc.http2 import Http2Answer
from revstore_grpc.limits import (
    DEADLINE_GRAIN_S,
    HEADER_BLOCK_BYTES_MAX,
    HTTP_BODY_BYTES_MAX,
    JSON_GROWTH,
    OUTPUT_BYTES_MAX,
    STREAM_QUEUE_BYTES_RESUME,
    UNFINISHED_BYTES_MAX,
)
from revstore_grpc.link import Link
from revstore_grpc.pings import PingResponses
from revstore_http2.codes import FRAME_BYTES_LEAST, PREFACE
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
    Writable,
)
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from revstore_net import deadlines
from revstore_net.backlog import (
    NEVER_FINISHED,
    SMALL_ANSWER_BYTES,
    STREAM_QUEUE_BYTES_FLOOR,
    Backlog,
)
from revstore_net.certificates import common_name
from revstore_net.requests import UNCOUNTED_BYTES, OpenRequests, RequestTotal

_log = logs.get(__name__)


class Serving:
    """State shared by all connections of one server."""

    def __init__(
        self,
        table: ServiceTable,
        limits: Limits,
        http: HttpHandler | None,
        time: Callable[[], float],
        traffic: Traffic | None = None,
    ) -> None:
        self.traffic = traffic or Traffic()
        self.http = http
        """Handles plain HTTP requests; without it, only HTTP/2 is accepted."""
        self.limits = limits
        self.links: set[ServerLink] = set()
        self.backlog = Backlog(time)
        self.unfinished = Backlog(time, reason=NEVER_FINISHED)
        """Sizes of incomplete requests by connection."""
        self.requests = RequestTotal()
        self.pings = PingResponses()
        self.draining = False
        self._services = services_of(table)
        self._routes = {path: _route(method) for path, method in table.items()}

    def route(self, path: str) -> Route:
        """Return the route for a path."""
        route = self._routes.get(path)
        if route is None:
            error = unimplemented(self._services, path)
            route = Route(refusal=(error.code, error.message))
        return route


def limits_of(options: ServeOptions) -> Limits:
    """Return the limits of each connection."""
    streams_max = options.concurrent_streams_max
    more: dict[str, Any] = {}
    if streams_max:
        more = {"streams_max": streams_max, "tell_streams_max": True}
    return Limits(
        message_bytes_max=options.request_bytes_max,
        unfinished_bytes_max=max(UNFINISHED_BYTES_MAX, 2 * options.request_bytes_max),
        plain_http=options.http is not None,
        header_block_bytes_max=HEADER_BLOCK_BYTES_MAX,
        continuations_max=HEADER_BLOCK_BYTES_MAX // FRAME_BYTES_LEAST + 1,
        body_bytes_max=max(
            HTTP_BODY_BYTES_MAX, JSON_GROWTH * options.request_bytes_max
        ),
        stream_high_bytes=STREAM_QUEUE_BYTES_FLOOR,
        stream_low_bytes=STREAM_QUEUE_BYTES_RESUME,
        delay_ping_responses=True,
        ping_min_interval_s=options.keepalive_min_time_s,
        keepalive_interval_s=options.keepalive_interval_s,
        keepalive_timeout_s=options.keepalive_timeout_s,
        **more,
    )


def _route(method: Method) -> Route:
    if method.kind is MethodKind.UNARY:
        return Route(target=method.unary, counts=method.counts, single=True)
    single = method.kind is MethodKind.SERVER_STREAM
    return Route(target=method, counts=method.counts, single=single)


class ServerLink(Link):
    """One client's connection."""

    def __init__(self, loop: asyncio.AbstractEventLoop, serving: Serving) -> None:
        self.connection = ServerConnection(
            serving.route, serving.limits, now=loop.time()
        )
        super().__init__(loop, self.connection)
        self.serving = serving
        self.traffic = serving.traffic
        self.calls: dict[int, UnaryCall] = {}
        """Unary calls awaiting a response."""
        self.streams: dict[int, GrpcStream] = {}
        self.pages: dict[int, Http2Answer] = {}
        """Plain HTTP requests whose response is not complete."""
        self.drained: asyncio.Future[None] = loop.create_future()
        self._http1: Http1 | None = None
        self._preface_bytes_left = len(PREFACE)
        """Bytes still needed to detect the client's protocol. Nothing is sent before,
        because an HTTP/1.1 client could not read it.
        """
        self.client_name = ""
        """Common name of a verified client certificate."""
        self._time: Callable[[], float] = loop.time
        self.requests = OpenRequests(serving.requests)
        self._choked = False
        """True if reading is paused because the client is not reading responses."""
        self._busy = False
        """True if reading is paused because too many requests are in progress."""
        self._reading = True
        self._is_unfinished = False
        """True if incomplete requests of this connection are counted."""
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._deadline = inf
        """When the deadline timer fires. Invariant: no call expires earlier, except for
        rounding.
        """

    # The connection.

    def on_made(self) -> None:
        assert self.transport is not None
        self.client_name = common_name(self.transport.get_extra_info("peercert"))
        self.serving.links.add(self)

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        if self._http1 is not None:
            self._receive_http1(data)
            return
        self.traffic.received += len(data)
        now = self._time()
        self.awake = True
        calls = self.calls
        for event in self.connection.receive(data, now):
            if type(event) is Request:
                head = event.head
                serve = head.route.target
                if type(serve) is Method:
                    self._open(event.stream_id, head, event.timeout_s, event.message)
                    continue
                head.route.counts.started += 1
                call = UnaryCall(self, event.stream_id, head)
                try:
                    serve(call, event.message)
                except Exception:
                    _log.exception("unhandled exception in a call", path=head.path)
                    call.fail(INTERNAL_ERROR)
                if not call.over:
                    calls[event.stream_id] = call
                    size = len(event.message)
                    if size > UNCOUNTED_BYTES:
                        call.size = size
                        self.requests.add(size)
                    timeout_s = event.timeout_s
                    if timeout_s is not None:
                        call.expires = expires = now + deadlines.lifetime_s(timeout_s)
                        if expires < self._deadline:
                            self._set_deadline(expires)
            else:
                self.on_event(event)
        if self._preface_bytes_left > 0:
            self._preface_bytes_left -= len(data)
            if self._preface_bytes_left > 0:
                self.awake = False
                return
        self.flush()
        if self._paused and self.connection.queued_bytes > OUTPUT_BYTES_MAX:
            self._choked = True
            self._set_reading()
        if self.requests.count and self.requests.are_too_many():
            self._busy = True
            self._set_reading()
        if self._is_unfinished or self.connection.kept_bytes > SMALL_ANSWER_BYTES:
            self._count_unfinished()

    def pause_writing(self) -> None:
        if self._http1 is not None:
            self._http1.pause()
        super().pause_writing()

    def resume_writing(self) -> None:
        if self._http1 is not None:
            self._http1.resume()
        if self._choked:
            self._choked = False
            self._set_reading()
        super().resume_writing()

    def request_ended(self, size: int) -> None:
        """Called when a counted request is finished."""
        self.requests.add(-size)
        if self._busy and self.requests.are_few():
            self._busy = False
            self._set_reading()

    def on_backlog(self, waiting: int) -> None:
        self.is_behind = waiting > 0
        self.serving.backlog.set(self, waiting)

    def on_over(self) -> None:
        # The HTTP/2 connection also ends when the client uses HTTP/1.1.
        if self._http1 is None:
            self.close()

    def on_lost(self, reason: str) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        if self._http1 is not None:
            self._http1.lost()
        self.serving.links.discard(self)
        self.serving.backlog.set(self, 0)
        self.serving.unfinished.set(self, 0)
        if not self.drained.done():
            self.drained.set_result(None)

    def close(self) -> None:
        if self._preface_bytes_left > 0:
            # This output is for HTTP/2 clients only.
            self.connection.output()
        super().close()

    def drain(self) -> None:
        """Accept no new calls.

        ``drained`` is done when the last call has ended and the connection is closed,
        or if no HTTP/2 client is connected.
        """
        if self._http1 is not None and self._http1.finish():
            return
        if self._http1 is not None or self._preface_bytes_left > 0 or self.closing:
            # There is no call to wait for.
            if not self.drained.done():
                self.drained.set_result(None)
            return
        self.connection.drain(self._time())
        self.set_tick()
        self.wake()

    # Called by the calls.

    def certificate(self) -> Mapping[str, Any] | None:
        """Return the client's certificate; None without TLS."""
        assert self.transport is not None
        certificate: Mapping[str, Any] | None = self.transport.get_extra_info(
            "peercert"
        )
        return certificate

    def host(self) -> str:
        """Return the client's address; empty if it has none."""
        assert self.transport is not None
        peername = self.transport.get_extra_info("peername")
        return str(peername[0]).partition("%")[0] if isinstance(peername, tuple) else ""

    def metadata_of(self, head: RequestHead) -> Mapping[str, str]:
        """Return the metadata that a service sees."""
        if not self.client_name:
            return head.metadata
        return {**head.metadata, CLIENT_NAME_KEY: self.client_name}

    # Events.

    def on_event(self, event: Event) -> None:
        match event:
            case MessageReceived():
                stream = self.streams.get(event.stream_id)
                if stream is not None:
                    stream.take_message(event.message)
            case StreamStarted():
                self._open(event.stream_id, event.head, event.timeout_s, None)
            case HalfClosed():
                stream = self.streams.get(event.stream_id)
                if stream is not None:
                    stream.half_close()
            case Cancelled():
                self._cancel(event.stream_id)
            case Writable():
                waiting = self.streams.get(event.stream_id) or self.pages.get(
                    event.stream_id
                )
                if waiting is not None:
                    waiting.room()
            case PingReceived():
                self.serving.pings.delay(self)
            case HttpRequest():
                self._http(event)
            case OtherProtocol():
                self._other_protocol(event.data)
            case _:
                self.note(event)

    def _open(
        self,
        stream_id: int,
        head: RequestHead,
        timeout_s: float | None,
        message: bytes | None,
    ) -> None:
        head.route.counts.started += 1
        stream = GrpcStream(self, stream_id, head)
        if self.serving.draining:
            stream.fail(STOPPED)
            return
        self.streams[stream_id] = stream
        if timeout_s is not None:
            stream.expires = expires = self._time() + deadlines.lifetime_s(timeout_s)
            if expires < self._deadline:
                self._set_deadline(expires)
        method: Method = head.route.target
        assert method.stream is not None
        try:
            stream.handler = method.stream(stream)
        except Exception:
            _log.exception("unhandled exception while opening a stream", path=head.path)
            stream.fail(INTERNAL_ERROR)
        if stream.over:
            stream.part()
        elif message is not None:
            stream.take_message(message)

    def _cancel(self, stream_id: int) -> None:
        call = (
            self.calls.get(stream_id)
            or self.streams.get(stream_id)
            or self.pages.get(stream_id)
        )
        if call is not None:
            call.cancel()

    def _http(self, request: HttpRequest) -> None:
        assert self.serving.http is not None, "asked for by the limits"
        answer = Http2Answer(self, request.stream_id)
        answer.give_up = self.serving.http.serve(
            request.method,
            request.path,
            request.headers,
            request.body,
            answer,
            secure=is_secure(self.transport),
        )

    def _other_protocol(self, data: bytes) -> None:
        assert self.transport is not None
        if self.serving.http is None:
            _log.warn("connection ended", peer=self.peer_name, reason="no HTTP/2")
            self.close()
            return
        self._http1 = Http1(
            self.loop,
            self.transport,
            self.serving.http,
            self.serving.limits.body_bytes_max,
        )
        self._receive_http1(data)

    def _receive_http1(self, data: bytes) -> None:
        assert self._http1 is not None
        self._http1.receive(data)
        kept = self._http1.kept_bytes
        self.serving.unfinished.set(self, kept if kept > SMALL_ANSWER_BYTES else 0)

    def _set_reading(self) -> None:
        reading = not (self._choked or self._busy)
        if reading == self._reading or self.transport is None or self.closing:
            return
        self._reading = reading
        if reading:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()
        self._count_unfinished()

    def _count_unfinished(self) -> None:
        """Account for the memory held by partially received requests."""
        kept = self.connection.kept_bytes if self._reading else 0
        self._is_unfinished = kept > SMALL_ANSWER_BYTES
        self.serving.unfinished.set(self, kept if self._is_unfinished else 0)

    # Time.

    def _set_deadline(self, expires: float) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._deadline = expires
        self._deadline_timer = self.loop.call_at(expires, self._expire)

    def _expire(self) -> None:
        """End expired calls, and set the timer for the next deadline."""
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
        if earliest < self._deadline:
            self._set_deadline(max(earliest, now + DEADLINE_GRAIN_S))
