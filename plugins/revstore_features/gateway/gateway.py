"""JSON gateway, compatible with etcd's grpc-gateway.

Invariants:

1. Gateway calls use the service table, with the same checks as other calls.
2. If a streaming call fails before its first message, the error determines the HTTP
   status. Later errors are sent as the last line of the body.
3. Small messages are converted at once, and so wait for nothing.
4. Large messages are converted in steps, because each row takes several microseconds.
   They do not use the worker thread, which storage needs and a slow disk can block.
5. They queue by kind and size, so no watch event or short list waits for long lists.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from google.protobuf.message import Message
from msgspec.structs import replace

from revstore.common.steps import Steps, finish
from revstore.errors import STOPPED, TOO_MANY_REQUESTS, ApiError, Code
from revstore.interfaces.transport import (
    HTTP_CLIENT_NAME,
    CallCounts,
    GiveUp,
    HttpUpload,
    OnRoom,
    ServiceTable,
)
from revstore_features.gateway.conversions import Conversions, size_class
from revstore_features.gateway.json_messages import error_to_json, to_json, write_value
from revstore_features.gateway.requests import (
    INLINE_BYTES_MAX,
    MESSAGES_PER_STEP,
    Body,
    RequestReader,
    parse_timeout,
)
from revstore_features.gateway.rules import RULES, Rule
from revstore_features.gateway.streams import (
    STREAM_MESSAGES_MAX,
    StreamBody,
    error_line,
)
from revstore_features.gateway.uploads import UploadReader
from revstore_member.api.http import JSON, HttpCall, HttpFunction, HttpRoutes
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore_member.replica.replica import Replica

HTTP_STATUS = {
    Code.CANCELLED: 499,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
"""Maps gRPC codes to HTTP statuses. Anything else maps to 500."""

METADATA_PREFIX = "grpc-metadata-"
"""Headers with this prefix are forwarded as gRPC metadata."""
_METADATA_NAME = re.compile(r"[a-z0-9_.-]+")

DEADLINE_CHECK_S = 0.05
"""One timer serves all deadlines, because the shell's timers cannot be cancelled."""
DEADLINE_EXCEEDED = ApiError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")


def make_gateway(
    routes: HttpRoutes,
    replica: Replica,
    table: ServiceTable,
    request_bytes_max: int,
    txn_ops_max: int,
) -> HttpFunction:
    """Return the handler for ``/v3/``, whose streams end when ``routes`` drain."""
    conversions = Conversions(replica.scheduler)
    reader = RequestReader(conversions, request_bytes_max, txn_ops_max)
    gateway = Gateway(replica, table, reader, conversions)
    routes.draining.add(gateway.drain)
    return gateway.serve


@dataclass
class Gateway:
    replica: Replica
    table: ServiceTable
    reader: RequestReader
    conversions: Conversions
    streaming: set[Exchange] = field(default_factory=set)
    deadlines: dict[Exchange, float] = field(default_factory=dict)
    _is_timer_set: bool = False

    def serve(self, call: HttpCall) -> GiveUp | None:
        rule = RULES.get(call.path.replace("/v3beta/", "/v3/", 1))
        if rule is None:
            _send_error(call, ApiError(Code.NOT_FOUND, "Not Found"))
            return None
        if call.method != "POST":
            _send_error(call, ApiError(Code.UNIMPLEMENTED, "Method Not Allowed"))
            return None
        exchange = Exchange(self, rule, call)
        if header := call.headers.get("grpc-timeout"):
            timeout_s = parse_timeout(header)
            if isinstance(timeout_s, ApiError):
                _send_error(call, timeout_s)
                return None
            if timeout_s < 0:
                _send_error(call, DEADLINE_EXCEEDED)
                return None
            if timeout_s:  # As in etcd, 0 means no timeout.
                self.deadlines[exchange] = self.replica.clock.now() + timeout_s
        if call.upload is None:
            self.reader.read(Body(rule, call.body, exchange.begin, exchange.is_closed))
        else:
            exchange.begin_upload(call.upload)
        self._set_timer()
        return exchange.cancel

    def drain(self) -> None:
        """Fail all streaming calls when the server stops."""
        for exchange in tuple(self.streaming):
            exchange.abort(STOPPED)

    def _set_timer(self) -> None:
        if self.deadlines and not self._is_timer_set:
            self._is_timer_set = True
            self.replica.shell.schedule(self._expire, DEADLINE_CHECK_S)

    def _expire(self) -> None:
        self._is_timer_set = False
        now = self.replica.clock.now()
        for exchange in [e for e, due in self.deadlines.items() if due <= now]:
            if self.deadlines.pop(exchange, None) is not None:
                exchange.abort(DEADLINE_EXCEEDED)
        self._set_timer()


class Exchange:
    """One HTTP request and the RPC it maps to."""

    def __init__(self, gateway: Gateway, rule: Rule, call: HttpCall) -> None:
        self._gateway = gateway
        self._rule = rule
        # A watch can stay open for days, and does not need its body for that long.
        self._call = replace(call, body=b"")
        self._rpc: DirectCall | DirectStream | None = None
        self._counts = CallCounts()
        """The method's counters; used for unary calls only."""
        self._closed = False

    def is_closed(self) -> bool:
        """Return True once the call's result is no longer needed."""
        return self._closed

    def cancel(self, code: int = Code.CANCELLED) -> None:
        """Cancel the call when the client disconnects."""
        self._closed = True
        self._unregister()
        if isinstance(self._rpc, DirectCall) and self._rpc.outcome is None:
            self._counts.fail(code)
        if self._rpc is not None:
            self._rpc.cancel()

    def abort(self, error: ApiError) -> None:
        """Fail the call when the server stops or the deadline passes."""
        if not isinstance(self._rpc, DirectStream):
            self.cancel(error.code)
            _send_error(self._call, error)
        else:
            self._rpc.abort(error)

    def _unregister(self) -> None:
        self._gateway.streaming.discard(self)
        self._gateway.deadlines.pop(self, None)

    def begin(self, requests: list[bytes] | ApiError) -> None:
        if self._closed:
            return
        if isinstance(requests, ApiError):
            self._respond(requests)
            return
        table, path = self._gateway.table, self._rule.method
        method = table.get(path)
        if method is None or method.unary is not None:
            if method is not None:
                self._counts = method.counts
            self._counts.started += 1
            self._rpc = invoke(
                table,
                path,
                requests[0],
                extract_metadata(self._call.headers),
                self._on_done,
                self._peer(),
                self._claim_room,
            )
            return
        steps = self._push(self._open_stream(), requests)
        if len(requests) <= MESSAGES_PER_STEP:
            finish(steps)
        else:
            queue = size_class("stream requests", len(requests))
            self._gateway.conversions.run(queue, steps, lambda _: None, self.is_closed)

    def begin_upload(self, upload: HttpUpload) -> None:
        """Start a streaming call whose requests are still arriving."""
        stream = self._open_stream()
        reader = UploadReader(upload, stream, self._rule, self._gateway.reader)
        reader.start()
        self._await_response(stream)

    def _peer(self) -> str:
        return self._call.headers.get(":peer", "gateway")

    def _open_stream(self) -> DirectStream:
        table = self._gateway.table
        metadata = extract_metadata(self._call.headers)
        path = self._rule.method
        stream = open_stream(table, path, metadata, STREAM_MESSAGES_MAX, self._peer())
        self._rpc = stream
        self._gateway.streaming.add(self)
        return stream

    def _claim_room(self, size: int, on_room: OnRoom) -> bool:
        claim_room = self._call.claim_room
        # A message and its JSON are in memory together.
        return claim_room is None or claim_room(2 * size, on_room)

    def _push(self, stream: DirectStream, requests: list[bytes]) -> Steps[None]:
        for number, request in enumerate(requests, 1):
            stream.push(request)
            if number % MESSAGES_PER_STEP == 0:
                yield
        stream.half_close()
        self._await_response(stream)

    def _await_response(self, stream: DirectStream) -> None:
        stream.on_event = partial(self._on_stream_event, stream)
        self._on_stream_event(stream)

    def _on_done(self, call: DirectCall) -> None:
        outcome = call.outcome
        assert outcome is not None
        if isinstance(outcome, ApiError):
            self._counts.fail(outcome.code)
        else:
            self._counts.succeeded += 1
        self._respond(outcome)

    def _on_stream_event(self, stream: DirectStream) -> None:
        """Start the response once the stream produces a message or an error."""
        if not stream.queue and not stream.closed:
            return
        stream.on_event = None
        if not self._rule.server_streaming:
            message = stream.take()
            self._respond((stream.error or b"") if message is None else message)
        elif not stream.queue and stream.error is not None:
            error = stream.error
            self._unregister()
            self._call.respond(_http_status(error), JSON, error_line(error))
        else:
            conversions = self._gateway.conversions
            body = StreamBody(
                conversions, stream, self._rule.response, self._unregister
            )
            self._call.respond(200, JSON, body)

    def _respond(self, outcome: bytes | ApiError) -> None:
        self._unregister()
        if isinstance(outcome, ApiError):
            _send_error(self._call, outcome)
            return
        steps = _response_steps(self._rule.response, outcome)
        if len(outcome) <= INLINE_BYTES_MAX:
            self._send(finish(steps))
        else:
            queue = size_class("response", len(outcome))
            self._gateway.conversions.run(queue, steps, self._send, self.is_closed)

    def _send(self, body: bytes | ApiError) -> None:
        if isinstance(body, ApiError):
            _send_error(self._call, body)
        else:
            self._call.respond(200, JSON, body)


def _send_error(call: HttpCall, error: ApiError) -> None:
    headers = JSON
    if error.code == Code.UNAUTHENTICATED:
        headers = {**JSON, "www-authenticate": error.message}
    call.respond(_http_status(error), headers, write_value(error_to_json(error)))


def extract_metadata(headers: Mapping[str, str]) -> Mapping[str, str]:
    metadata = {
        name.removeprefix(METADATA_PREFIX): value
        for name, value in headers.items()
        if name.startswith(METADATA_PREFIX)
    }
    if "authorization" in headers:
        metadata["authorization"] = headers["authorization"]
    # Names with a colon are reserved for identities verified by a transport.
    metadata = {
        name: value
        for name, value in metadata.items()
        if _METADATA_NAME.fullmatch(name)
    }
    if HTTP_CLIENT_NAME in headers:
        metadata[HTTP_CLIENT_NAME] = headers[HTTP_CLIENT_NAME]
    return metadata


def _response_steps(message_type: type[Message], message: bytes) -> Steps[bytes]:
    return write_value((yield from to_json(message_type.DESCRIPTOR, message)))


def _http_status(error: ApiError) -> int:
    # etcd's code for this is UNKNOWN, and a lock wraps the message. Proxies would count
    # a status of 500 as a failure of the member.
    if error.message.endswith(TOO_MANY_REQUESTS.message):
        return HTTP_STATUS[Code.RESOURCE_EXHAUSTED]
    return HTTP_STATUS.get(Code(error.code), 500)
