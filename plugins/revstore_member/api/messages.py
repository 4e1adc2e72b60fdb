"""Request handling shared by all services.

Invariants:

1. Malformed requests fail with INVALID_ARGUMENT, never INTERNAL.
2. A response is a serialized header followed by a serialized body.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from io import BytesIO
from typing import Any, TypeVar

import msgspec
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Call, Method, MethodKind, StreamHandler
from revstore.proto._pool import POOL, message_class
from revstore.types import ApplyResult
from revstore_member.replica.replica import Replica
from revstore_member.state.apply import wire
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.requests import OnApplied, parse

NESTED = ":nested"
"""The metadata key that marks a procedure's calls. Clients cannot send it."""
JOIN_STEP_BYTES = 2 << 20
RESPONSE_BYTES_MAX = 2**31 - 1
"""etcd's response size limit."""

T = TypeVar("T")


class RequestContext(msgspec.Struct):
    """A unary call in progress. Handlers fail it by raising ``ApiError``."""

    replica: Replica
    call: Call
    payload: bytes

    def identify(self) -> AuthInfo | None:
        """Return the caller's identity, or None if anonymous or auth is disabled."""
        if self.replica.auth.enabled:
            return self.replica.authenticate(self.call.metadata())
        return None

    def require_user(self) -> AuthInfo | None:
        info = self.identify()
        self.replica.auth.check_authenticated(info)
        return info

    def require_admin(self) -> AuthInfo | None:
        info = self.identify()
        self.replica.auth.check_admin(info)
        return info

    def reply(self, response: Message) -> None:
        self.call.reply(self.replica.header() + response.SerializeToString())

    def encode(self, request: Message) -> bytes:
        """Return the bytes to propose for the call's request. Raises: ApiError."""
        check_sent_size(self.replica, self.payload)
        return wire.encode(request)

    def propose(self, tag: int, request: Message, info: AuthInfo | None) -> None:
        """Propose a request, and respond once it has been applied."""
        done = reply_callback(self.replica, self.call)
        self.replica.propose(tag, self.encode(request), request, done, info)

    def run(self, steps: Steps[T], step: Callable[[T], None]) -> None:
        """Run a long read cooperatively, then pass its result to ``step``."""
        done = on_success(self.call, step)
        self.replica.long_reads.run(steps, done, self.call.cancelled)

    def then(self, step: Callable[[], None]) -> Callable[[object], None]:
        """Like ``on_success``, for a step that does not need the result."""
        return on_success(self.call, lambda _: step())


UnaryHandler = Callable[[RequestContext, Any], None]


def unary_methods(
    replica: Replica, service: str, **handlers: UnaryHandler
) -> list[Method]:
    """Build service table entries from handlers that accept parsed requests."""

    def build(name: str, handler: UnaryHandler) -> Method:
        path = f"/{service}/{name}"
        parser = wire.client_parser(message_types(path)[0])

        def serve(call: Call, message: bytes) -> None:
            try:
                handler(RequestContext(replica, call, message), parse(parser, message))
            except ApiError as error:
                call.fail(error)
            except StorageError as error:
                call.fail(errors.storage_failure(error))

        return Method(path, MethodKind.UNARY, serve)

    return [build(name, handler) for name, handler in handlers.items()]


def check_sent_size(replica: Replica, message: bytes) -> None:
    """Reject a write that is too large. As in etcd, its unknown fields count."""
    if len(message) > replica.max_request_bytes:
        raise errors.REQUEST_TOO_LARGE.fresh()


def stream_method(
    path: str, handler: Callable[..., StreamHandler], *args: Any
) -> Method:
    """Build a service table entry that calls ``handler(*args, stream)``."""
    bidi = find_method(path).client_streaming
    kind = MethodKind.BIDI_STREAM if bidi else MethodKind.SERVER_STREAM
    return Method(path, kind, stream=partial(handler, *args))


def find_method(path: str) -> MethodDescriptor:
    _, service, name = path.split("/")
    method: MethodDescriptor = POOL.FindServiceByName(service).methods_by_name[name]
    return method


def message_types(path: str) -> tuple[type[Message], type[Message]]:
    """Return a method's request and response classes."""
    method = find_method(path)
    return message_class(method.input_type), message_class(method.output_type)


def on_success(call: Call, step: Callable[[Any], None]) -> Callable[[Any], None]:
    """Return a callback that passes its result to ``step``.

    The call fails if the result is an ``ApiError`` or if ``step`` raises one.
    """

    def callback(result: Any) -> None:
        if isinstance(result, ApiError):
            call.fail(result)
            return
        try:
            step(result)
        except ApiError as error:
            call.fail(error)
        except StorageError as error:
            call.fail(errors.storage_failure(error))

    return callback


def reply_with(replica: Replica, call: Call, result: ApplyResult) -> None:
    """Respond with the result's body, preceded by a header for its revision."""
    message = replica.header(result.revision) + result.body
    if len(message) > RESPONSE_BYTES_MAX:
        call.fail(response_too_large(len(message)))
    else:
        call.reply(message)


def reply_parts(call: Call, parts: list[bytes]) -> None:
    size = sum(map(len, parts))
    if size > RESPONSE_BYTES_MAX:
        call.fail(response_too_large(size))
    else:
        call.reply(b"".join(parts))


def join_in_steps(parts: list[bytes]) -> Steps[bytes]:
    """Join and consume a response's parts; raise ApiError if it is too large.

    Copying into newly allocated memory can take several milliseconds per megabyte.
    """
    size = sum(map(len, parts))
    if size > RESPONSE_BYTES_MAX:
        raise response_too_large(size)
    if len(parts) == 1:
        return parts.pop()
    # BytesIO copies neither the initial bytes nor the result.
    output = BytesIO(bytes(size))
    copied = 0
    parts.reverse()
    while parts:
        copied += output.write(parts.pop())
        if copied >= JOIN_STEP_BYTES:
            copied = 0
            yield
    return output.getvalue()


def reply_callback(replica: Replica, call: Call) -> OnApplied:
    """Return a callback that responds with the result of a proposal."""

    def done(result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            call.fail(result)
        else:
            call.reply(replica.header(result.revision) + result.body)

    return done


def response_too_large(size: int) -> ApiError:
    sizes = f"{size} vs. {RESPONSE_BYTES_MAX}"
    text = f"grpc: trying to send message larger than max ({sizes})"
    return ApiError(errors.Code.RESOURCE_EXHAUSTED, text)
