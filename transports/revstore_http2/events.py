"""Events that a connection returns to its shell.

Events are returned as lists, in order, by ``receive`` and by all commands that can
cause some. They are immutable.

Rules for the events of a stream:

1. A server's call whose method takes one message (``Route.single``) causes exactly one
   ``Request``, when the message is complete and the client has ended its side. If the
   client cancels it earlier, there is no event.
2. Any other call causes ``StreamStarted``, then ``MessageReceived`` for each message,
   then at most one ``HalfClosed``.
3. A call ends either with a response of the shell or with one ``Cancelled``. There are
   no further events afterwards.
4. A client's call causes ``ResponseStarted`` (unless the response consists only of
   trailers), the messages, and exactly one ``CallEnded``. After the shell calls
   ``reset``, there are no further events.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from revstore_http2.codes import ErrorCode

Pairs = tuple[tuple[str, str | bytes], ...]
"""Metadata in order; values are bytes if the name ends in ``-bin``."""


class Route(msgspec.Struct, frozen=True, eq=False):
    """The shell's data for a path, requested once per distinct header block."""

    target: Any = None
    """Used only by the shell."""
    counts: Any = None
    """Used only by the shell."""
    single: bool = False
    """True if the client sends exactly one message."""
    refusal: tuple[int, str] | None = None
    """Status and message returned for every call of this path, without an event."""


class RequestHead(msgspec.Struct, frozen=True, eq=False):
    """The decoded headers of a request, shared by all calls with the same ones."""

    path: str
    route: Route
    metadata: Mapping[str, str]
    """Text metadata by lower-case name; the first value of a repeated name. Fields of
    HTTP and gRPC themselves (content-type, te, grpc-...) are not included.
    """
    pairs: Pairs
    """All metadata, including repeated and binary fields."""
    authority: str
    user_agent: str
    compressed: bool
    """True if messages may be compressed with gzip."""


class Request(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A complete call with its single message (rule 1)."""

    stream_id: int
    head: RequestHead
    timeout_s: float | None
    """The client's timeout, from the arrival of the headers; None if there is none."""
    message: bytes


class StreamStarted(msgspec.Struct, frozen=True, eq=False):
    """The start of a call with any number of messages (rule 2)."""

    stream_id: int
    head: RequestHead
    timeout_s: float | None


class MessageReceived(msgspec.Struct, frozen=True, eq=False):
    """A message of a stream, decompressed."""

    stream_id: int
    message: bytes


class HalfClosed(msgspec.Struct, frozen=True, eq=False):
    """The client has finished sending."""

    stream_id: int


class Cancelled(msgspec.Struct, frozen=True, eq=False):
    """A call was cancelled, or its connection is lost; it needs no response."""

    stream_id: int
    code: ErrorCode | int
    reason: str


class Writable(msgspec.Struct, frozen=True, eq=False):
    """A congested stream can queue data again.

    It had more than ``Limits.stream_high_bytes`` queued, and now has less than
    ``Limits.stream_low_bytes``.
    """

    stream_id: int


class HttpRequest(msgspec.Struct, frozen=True, eq=False):
    """A complete non-gRPC request (``Limits.plain_http``)."""

    stream_id: int
    method: str
    path: str
    authority: str
    headers: Mapping[str, str]
    body: bytes


class ResponseStarted(msgspec.Struct, frozen=True, eq=False):
    """The first headers of a response, with its metadata."""

    stream_id: int
    pairs: Pairs


class CallEnded(msgspec.Struct, frozen=True, eq=False):
    """The end of a client's call."""

    stream_id: int
    code: int
    """gRPC status; generated here if the connection or stream broke."""
    text: str
    details: bytes = b""
    """Content of ``grpc-status-details-bin``."""
    pairs: Pairs = ()
    unprocessed: bool = False
    """True if the server definitely did not process the call, so retrying is safe."""


class CallsAllowed(msgspec.Struct, frozen=True, eq=False):
    """``can_call`` of a client's connection is True again."""


class GoingAway(msgspec.Struct, frozen=True, eq=False):
    """The remote side accepts no new calls (GOAWAY); running calls continue."""

    last_stream_id: int
    code: ErrorCode | int
    reason: str


class PingAnswered(msgspec.Struct, frozen=True, eq=False):
    """The ack for a ping that the shell sent with ``ping``."""

    payload: bytes


class PingReceived(msgspec.Struct, frozen=True, eq=False):
    """The remote side waits for ``answer_pings`` (``Limits.delay_ping_responses``)."""


class OtherProtocol(msgspec.Struct, frozen=True, eq=False):
    """The first bytes are not HTTP/2; all further input is ignored."""

    data: bytes
    """All received bytes."""


class StreamRefused(msgspec.Struct, frozen=True, eq=False):
    """A stream was ended because of a stream error; for the log."""

    stream_id: int
    code: ErrorCode
    reason: str


class ConnectionFailed(msgspec.Struct, frozen=True, eq=False):
    """The connection has failed: send the output, then close the socket.

    Preceded by ``Cancelled`` or ``CallEnded`` for all open calls.
    """

    code: ErrorCode | int
    reason: str
    hostile: bool = False
    """True if an abuse limit was exceeded."""


class Drained(msgspec.Struct, frozen=True, eq=False):
    """The last call after ``drain`` has ended: send the output, then close."""


Event = (
    Request
    | StreamStarted
    | MessageReceived
    | HalfClosed
    | Cancelled
    | Writable
    | HttpRequest
    | ResponseStarted
    | CallEnded
    | CallsAllowed
    | GoingAway
    | PingAnswered
    | PingReceived
    | OtherProtocol
    | StreamRefused
    | ConnectionFailed
    | Drained
)
