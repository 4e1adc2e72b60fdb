"""Parsing of requests and serialization of responses.

Invariants:

1. Malformed requests return INVALID_ARGUMENT, never INTERNAL.
2. A response is the concatenation of a serialized header and a serialized body.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from google.protobuf.message import Message

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport import Call
from revstore.replica.replica import Replica
from revstore.requests import OnApplied
from revstore.state.auth.info import AuthInfo
from revstore.types import ApplyResult

RESPONSE_BYTES_MAX = 2**31 - 1
"""Maximum response size of etcd."""

M = TypeVar("M", bound=Message)
T = TypeVar("T")


def identify(replica: Replica, call: Call) -> AuthInfo | None:
    """Return the caller's identity; None without authentication or token.

    Raises:
        ApiError: INVALID_AUTH_TOKEN.
    """
    if replica.auth.enabled:
        return replica.authenticate(call.metadata())
    return None


def identify_admin(replica: Replica, call: Call) -> AuthInfo | None:
    """Return the caller's identity for a call that requires the role root.

    Raises:
        ApiError: INVALID_AUTH_TOKEN, USER_EMPTY or PERMISSION_DENIED.
    """
    info = identify(replica, call)
    replica.auth.check_admin(info)
    return info


def reply_with(replica: Replica, call: Call, result: ApplyResult) -> None:
    """Respond with a header for the result's revision, and its body."""
    message = replica.header(result.revision) + result.body
    if len(message) > RESPONSE_BYTES_MAX:
        call.fail(response_too_large(len(message)))
    else:
        call.reply(message)


def reply_after(
    replica: Replica, call: Call, steps: Steps[T], parts: Callable[[T], list[bytes]]
) -> None:
    """Respond to a call when a read completes.

    ``parts`` builds the response from the result, or raises an ApiError to fail the
    call.
    """

    def done(outcome: T | ApiError) -> None:
        try:
            if isinstance(outcome, ApiError):
                raise outcome
            reply_parts(call, parts(outcome))
        except ApiError as error:
            call.fail(error)

    replica.read_scheduler.run(steps, done, call.cancelled)


def reply_parts(call: Call, parts: list[bytes]) -> None:
    """Respond with a message in parts."""
    size = sum(map(len, parts))
    if size > RESPONSE_BYTES_MAX:
        call.fail(response_too_large(size))
    else:
        call.reply(b"".join(parts))


def answer_to(replica: Replica, call: Call) -> OnApplied:
    """Return a callback that responds with the result of a proposal."""

    def done(result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            call.fail(result)
        else:
            call.reply(replica.header(result.revision) + result.body)

    return done


def response_too_large(size: int) -> ApiError:
    """Return gRPC's error for a response that is too large."""
    text = f"grpc: trying to send message larger than max ({size} vs. {RESPONSE_BYTES_MAX})"
    return ApiError(errors.Code.RESOURCE_EXHAUSTED, text)
