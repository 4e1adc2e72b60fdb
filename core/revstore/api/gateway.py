"""JSON gateway, compatible with etcd's grpc-gateway.

Invariants:

1. Gateway calls use the service table, with the same checks as other calls.
2. If a streaming call fails before its first message, the error determines the HTTP
   status. Later errors are sent as the last line of the body.
3. Large messages are converted on another thread, because each row takes about 40 us.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from google.protobuf.message import Message

from revstore.api.gateway_rules import RULES, Rule
from revstore.api.http import JSON, HttpCall, HttpRoutes
from revstore.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore.api.json_messages import (
    from_json,
    read_values,
    to_json,
    to_json_steps,
    write_value,
)
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import STOPPED, ApiError, Code, bad_request, message_too_large
from revstore.interfaces.transport import CallCounts, GiveUp, HttpBody, ServiceTable
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.replica.replica import Replica

_log = logs.get(__name__)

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

INLINE_BYTES_MAX = 16 * 1024
"""Larger messages are converted on another thread."""

T = TypeVar("T")


def add_gateway(
    routes: HttpRoutes, replica: Replica, table: ServiceTable, request_bytes_max: int
) -> None:
    """Mount the gateway at ``/v3/`` and its legacy alias."""
    gateway = Gateway(replica, table, request_bytes_max)
    routes.register("/v3/", gateway.serve)
    routes.register("/v3beta/", gateway.serve)
    routes.on_drain = gateway.drain


@dataclass
class Gateway:
    replica: Replica
    table: ServiceTable
    request_bytes_max: int
    streaming: set[Exchange] = field(default_factory=set)

    def serve(self, call: HttpCall) -> GiveUp | None:
        rule = RULES.get(call.path.replace("/v3beta/", "/v3/", 1))
        if rule is None:
            _send_error(call, ApiError(Code.NOT_FOUND, "Not Found"))
            return None
        if call.method != "POST":
            _send_error(call, ApiError(Code.UNIMPLEMENTED, "Method Not Allowed"))
            return None
        exchange = Exchange(self, rule, call)
        read = partial(_read_requests, rule, call.body, self.request_bytes_max)
        self.convert(len(call.body), read, exchange.begin)
        return exchange.cancel

    def drain(self) -> None:
        """Fail all streaming calls when the server stops."""
        for exchange in tuple(self.streaming):
            exchange.stop()

    def convert(
        self, size: int, work: Callable[[], T], done: Callable[[T | ApiError], None]
    ) -> None:
        """Run ``work``, on another thread if the message is large."""

        def finish(result: T | Exception) -> None:
            if isinstance(result, Exception) and not isinstance(result, ApiError):
                _log.error("JSON conversion failed", error=repr(result))
                result = INTERNAL_ERROR
            done(result)

        if size > INLINE_BYTES_MAX:
            self.replica.run_in_thread(work, finish)
        else:
            done(work())


class Exchange:
    """One HTTP request and the RPC it maps to."""

    def __init__(self, gateway: Gateway, rule: Rule, call: HttpCall) -> None:
        self._gateway = gateway
        self._rule = rule
        self._call = call
        self._rpc: DirectCall | DirectStream | None = None
        self._counts = CallCounts()
        """The method's counters; used for unary calls only."""
        self._closed = False

    def cancel(self) -> None:
        """Cancel the call when the client disconnects."""
        self._closed = True
        self._unregister()
        if isinstance(self._rpc, DirectCall) and self._rpc.outcome is None:
            self._counts.fail(Code.CANCELLED)
        if self._rpc is not None:
            self._rpc.cancel()

    def stop(self) -> None:
        """Fail the call when the server stops."""
        assert isinstance(self._rpc, DirectStream)
        self._rpc.fail(STOPPED)
        self._rpc.handler.on_cancel()

    def _unregister(self) -> None:
        self._gateway.streaming.discard(self)

    def begin(self, requests: list[bytes] | ApiError) -> None:
        if self._closed:
            return
        if isinstance(requests, ApiError):
            _send_error(self._call, requests)
            return
        table, path = self._gateway.table, self._rule.method
        method = table.get(path)
        metadata = extract_metadata(self._call.headers)
        if method is None or method.unary is not None:
            if method is not None:
                self._counts = method.counts
            self._counts.started += 1
            self._rpc = invoke(table, path, requests[0], metadata, self._on_done)
            return
        stream = open_stream(table, path, metadata)
        self._rpc = stream
        self._gateway.streaming.add(self)
        for request in requests:
            stream.push(request)
        stream.half_close()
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
            self._unregister()
            message = stream.take()
            self._respond((stream.error or b"") if message is None else message)
        elif not stream.queue and stream.error is not None:
            error = stream.error
            self._unregister()
            self._call.respond(
                _http_status(error), JSON, _line("error", _error_json(error))
            )
        else:
            body = StreamBody(
                self._gateway, stream, self._rule.response, self._unregister
            )
            self._call.respond(200, JSON, body)

    def _respond(self, outcome: bytes | ApiError) -> None:
        if isinstance(outcome, ApiError):
            _send_error(self._call, outcome)
            return
        write = partial(_write_response, self._rule.response, outcome)
        self._gateway.convert(len(outcome), write, self._send)

    def _send(self, body: bytes | ApiError) -> None:
        if isinstance(body, ApiError):
            _send_error(self._call, body)
        else:
            self._call.respond(200, JSON, body)


@dataclass(eq=False)
class StreamBody(HttpBody):
    """A streaming response body, with one JSON object per line."""

    _gateway: Gateway
    _stream: DirectStream
    _response_type: type[Message]
    _unregister: Callable[[], None]
    _wake: Callable[[], None] | None = None
    _line: bytes = b""
    _converting: bool = False
    _in_take: bool = False
    """True during ``take``, when the transport does not need to be woken up."""
    _closed: bool = False

    def start(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._stream.on_event = self._notify

    def take(self) -> bytes | None:
        if not (self._line or self._converting or self._closed):
            self._in_take = True
            self._read()
            self._in_take = False
        line, self._line = self._line, b""
        return line or (None if self._closed else b"")

    def close(self) -> None:
        self._unregister()
        self._wake = None
        self._stream.cancel()

    def _notify(self) -> None:
        if self._wake is not None and not self._in_take:
            self._wake()

    def _read(self) -> None:
        """Start converting the next message, or finish the body."""
        stream = self._stream
        message = stream.take()
        if message is not None:
            self._converting = True
            # A watch response can hold many events, so convert it in steps.
            self._gateway.replica.read_scheduler.run(
                _result_steps(self._response_type, message),
                self._on_converted,
                lambda: self._wake is None,
            )
        elif stream.closed:
            self._closed = True
            self._unregister()
            if stream.error is not None:
                self._line = _line("error", _error_json(stream.error))

    def _on_converted(self, line: bytes | ApiError) -> None:
        self._converting = False
        if isinstance(line, ApiError):
            self._stream.fail(line)
        else:
            self._line = line
        self._notify()


def _send_error(call: HttpCall, error: ApiError) -> None:
    headers = JSON
    if error.code == Code.UNAUTHENTICATED:
        headers = {**JSON, "www-authenticate": error.message}
    call.respond(_http_status(error), headers, write_value(_error_json(error)))


def extract_metadata(headers: Mapping[str, str]) -> Mapping[str, str]:
    metadata = {
        name.removeprefix(METADATA_PREFIX): value
        for name, value in headers.items()
        if name.startswith(METADATA_PREFIX)
    }
    if "authorization" in headers:
        metadata["authorization"] = headers["authorization"]
    # Names with a colon are reserved for identities verified by a transport.
    return {
        name: value
        for name, value in metadata.items()
        if _METADATA_NAME.fullmatch(name)
    }


def _read_requests(rule: Rule, body: bytes, bytes_max: int) -> list[bytes] | ApiError:
    requests = []
    try:
        for value in read_values(body):
            message = from_json(rule.request, value).SerializeToString()
            if len(message) > bytes_max:
                return message_too_large(len(message), bytes_max)
            requests.append(message)
            if not rule.client_streaming:
                break
    except ValueError as error:
        return bad_request(str(error))
    return requests or ([] if rule.client_streaming else [b""])


def _result_steps(message_type: type[Message], message: bytes) -> Steps[bytes]:
    value = yield from to_json_steps(message_type.FromString(message))
    return _line("result", value)


def _write_response(message_type: type[Message], message: bytes) -> bytes:
    return write_value(to_json(message_type.FromString(message)))


def _line(name: str, value: Any) -> bytes:
    return write_value({name: value}) + b"\n"


def _error_json(error: ApiError) -> dict[str, Any]:
    return {"code": int(error.code), "message": error.message}


def _http_status(error: ApiError) -> int:
    return HTTP_STATUS.get(Code(error.code), 500)
