"""JSON gateway, compatible with etcd's grpc-gateway.

Invariants:

1. Gateway calls use the service table, with the same checks as other calls.
2. If a streaming call fails before its first message, the error determines the HTTP
   status. Later errors are the last line of the body.
3. Large messages are converted on another thread, because a row takes about 40 us.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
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

STATUS = {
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
"""HTTP status by gRPC code; 500 for others."""

METADATA = "grpc-metadata-"
"""Prefix of headers that become metadata of the call."""
_NAME = re.compile(r"[a-z0-9_.-]+")

INLINE_BYTES_MAX = 16 * 1024
"""Size from which messages are converted on another thread."""

T = TypeVar("T")


def add_gateway(
    routes: HttpRoutes, replica: Replica, table: ServiceTable, request_bytes_max: int
) -> None:
    """Serve all paths below ``/v3/`` and its old name."""
    gateway = Gateway(replica, table, request_bytes_max)
    routes.register("/v3/", gateway.serve)
    routes.register("/v3beta/", gateway.serve)
    routes.on_drain = gateway.drain


class Gateway:
    """Calls the service table for JSON clients."""

    def __init__(
        self, replica: Replica, table: ServiceTable, request_bytes_max: int
    ) -> None:
        self.table = table
        self.streaming: set[Exchange] = set()
        """Active streaming calls."""
        self.read_scheduler = replica.read_scheduler
        self._replica = replica
        self._request_bytes_max = request_bytes_max

    def serve(self, call: HttpCall) -> GiveUp | None:
        """Handle a request."""
        rule = RULES.get(call.path.replace("/v3beta/", "/v3/", 1))
        if rule is None:
            refuse(call, ApiError(Code.NOT_FOUND, HTTPStatus.NOT_FOUND.phrase))
            return None
        if call.method != "POST":
            phrase = HTTPStatus.METHOD_NOT_ALLOWED.phrase
            refuse(call, ApiError(Code.UNIMPLEMENTED, phrase))
            return None
        exchange = Exchange(self, rule, call)
        read = partial(_read_requests, rule, call.body, self._request_bytes_max)
        self.convert(len(call.body), read, exchange.begin)
        return exchange.give_up

    def drain(self) -> None:
        """End all streaming calls when the server stops."""
        for exchange in tuple(self.streaming):
            exchange.stop()

    def convert(
        self, size: int, work: Callable[[], T], done: Callable[[T | ApiError], None]
    ) -> None:
        """Run ``work``, on another thread if the message is large."""

        def finish(result: T | Exception) -> None:
            if isinstance(result, Exception) and not isinstance(result, ApiError):
                _log.error("a message has no JSON", error=repr(result))
                result = INTERNAL_ERROR
            done(result)

        if size > INLINE_BYTES_MAX:
            self._replica.run_in_thread(work, finish)
        else:
            done(work())


class Exchange:
    """A call and its response."""

    def __init__(self, gateway: Gateway, rule: Rule, call: HttpCall) -> None:
        self._gateway = gateway
        self._rule = rule
        self._call = call
        self._calling: DirectCall | DirectStream | None = None
        self._counts = CallCounts()
        """The method's counters; used for unary calls only."""
        self._over = False

    def give_up(self) -> None:
        """Cancel the call when the client disconnects."""
        self._over = True
        self._ended()
        if isinstance(self._calling, DirectCall) and self._calling.outcome is None:
            self._counts.fail(Code.CANCELLED)
        if self._calling is not None:
            self._calling.cancel()

    def stop(self) -> None:
        """End the call when the server stops."""
        assert isinstance(self._calling, DirectStream)
        self._calling.fail(STOPPED)
        self._calling.handler.on_cancel()

    def _ended(self) -> None:
        self._gateway.streaming.discard(self)

    def begin(self, requests: list[bytes] | ApiError) -> None:
        """Start the call."""
        if self._over:
            return
        if isinstance(requests, ApiError):
            refuse(self._call, requests)
            return
        table, path = self._gateway.table, self._rule.method
        method = table.get(path)
        metadata = metadata_of(self._call.headers)
        if method is None or method.unary is not None:
            if method is not None:
                self._counts = method.counts
            self._counts.started += 1
            self._calling = invoke(table, path, requests[0], metadata, self._done)
            return
        stream = open_stream(table, path, metadata)
        self._calling = stream
        self._gateway.streaming.add(self)
        for request in requests:
            stream.push(request)
        stream.half_close()
        stream.on_event = partial(self._started, stream)
        self._started(stream)

    def _done(self, call: DirectCall) -> None:
        outcome = call.outcome
        assert outcome is not None
        if isinstance(outcome, ApiError):
            self._counts.fail(outcome.code)
        else:
            self._counts.succeeded += 1
        self._answer(outcome)

    def _started(self, stream: DirectStream) -> None:
        """Respond after the first message or error of the stream."""
        if not stream.queue and not stream.over:
            return
        stream.on_event = None
        if not self._rule.many_responses:
            self._ended()
            message = stream.take()
            self._answer((stream.error or b"") if message is None else message)
        elif not stream.queue and stream.error is not None:
            error = stream.error
            self._ended()
            self._call.answer(_status(error), JSON, _line("error", _fields(error)))
        else:
            body = StreamBody(self._gateway, stream, self._rule.response, self._ended)
            self._call.answer(200, JSON, body)

    def _answer(self, outcome: bytes | ApiError) -> None:
        if isinstance(outcome, ApiError):
            refuse(self._call, outcome)
            return
        write = partial(_write_response, self._rule.response, outcome)
        self._gateway.convert(len(outcome), write, self._send)

    def _send(self, body: bytes | ApiError) -> None:
        if isinstance(body, ApiError):
            refuse(self._call, body)
        else:
            self._call.answer(200, JSON, body)


class StreamBody(HttpBody):
    """Response body of a streaming call, with one JSON object per line."""

    def __init__(
        self,
        gateway: Gateway,
        stream: DirectStream,
        kind: type[Message],
        ended: Callable[[], None],
    ) -> None:
        self._gateway = gateway
        self._stream = stream
        self._kind = kind
        self._ended = ended
        self._wake: Callable[[], None] | None = None
        self._line = b""
        """Ready to be taken."""
        self._converting = False
        self._taking = False
        """True if the transport is already waiting for more data."""
        self._over = False

    def start(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._stream.on_event = self._news

    def take(self) -> bytes | None:
        if not (self._line or self._converting or self._over):
            self._taking = True
            self._read()
            self._taking = False
        line, self._line = self._line, b""
        return line or (None if self._over else b"")

    def close(self) -> None:
        self._ended()
        self._wake = None
        self._stream.cancel()

    def _news(self) -> None:
        if self._wake is not None and not self._taking:
            self._wake()

    def _read(self) -> None:
        """Send the next message, or end."""
        stream = self._stream
        message = stream.take()
        if message is not None:
            self._converting = True
            # A watch can return a long history: the loop does other work in between.
            self._gateway.read_scheduler.run(
                _result_steps(self._kind, message),
                self._converted,
                lambda: self._wake is None,
            )
        elif stream.over:
            self._over = True
            self._ended()
            if stream.error is not None:
                self._line = _line("error", _fields(stream.error))

    def _converted(self, line: bytes | ApiError) -> None:
        self._converting = False
        if isinstance(line, ApiError):
            self._stream.fail(line)
        else:
            self._line = line
        self._news()


def refuse(call: HttpCall, error: ApiError) -> None:
    """Respond with an error."""
    headers = JSON
    if error.code == Code.UNAUTHENTICATED:
        headers = {**JSON, "www-authenticate": error.message}
    call.answer(_status(error), headers, write_value(_fields(error)))


def metadata_of(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return the metadata of a call."""
    metadata = {
        name.removeprefix(METADATA): value
        for name, value in headers.items()
        if name.startswith(METADATA)
    }
    if "authorization" in headers:
        metadata["authorization"] = headers["authorization"]
    # Names with a colon are reserved for identities verified by a transport.
    return {name: value for name, value in metadata.items() if _NAME.fullmatch(name)}


def _read_requests(rule: Rule, body: bytes, bytes_max: int) -> list[bytes] | ApiError:
    requests = []
    try:
        for value in read_values(body):
            message = from_json(rule.request, value).SerializeToString()
            if len(message) > bytes_max:
                return message_too_large(len(message), bytes_max)
            requests.append(message)
            if not rule.many_requests:
                break
    except ValueError as error:
        return bad_request(str(error))
    return requests or ([] if rule.many_requests else [b""])


def _result_steps(kind: type[Message], message: bytes) -> Steps[bytes]:
    value = yield from to_json_steps(kind.FromString(message))
    return _line("result", value)


def _write_response(kind: type[Message], message: bytes) -> bytes:
    return write_value(to_json(kind.FromString(message)))


def _line(name: str, value: Any) -> bytes:
    return write_value({name: value}) + b"\n"


def _fields(error: ApiError) -> dict[str, Any]:
    return {"code": int(error.code), "message": error.message}


def _status(error: ApiError) -> int:
    return STATUS.get(Code(error.code), 500)
