"""Events that a connection returns to its shell.

1. On a server, a single-message call (``Route.single``) produces exactly one
   ``Request``, once the message is complete and the client has half-closed. If the
   client cancels before then, there is no event.
2. Any other call produces ``StreamStarted``, one ``MessageReceived`` per message, and
   at most one ``HalfClosed``.
3. A call is complete once the shell responds or gets ``Cancelled``. No events follow.
4. On a client, a call produces ``ResponseStarted`` (unless the response is
   trailers-only), the messages, and exactly one ``CallEnded``. No events follow a
   ``reset``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from revstore_http2.codes import ErrorCode

Pairs = tuple[tuple[str, str | bytes], ...]
"""Metadata in order; values are bytes if the name ends in ``-bin``."""


class Route(msgspec.Struct, frozen=True, eq=False):
    """The result of a path lookup. ``target`` and ``counts`` are opaque shell data."""

    target: Any = None
    counts: Any = None
    single: bool = False
    """True if the client sends exactly one message."""
    rejection: tuple[int, str] | None = None
    """If set, calls fail with this status and message and produce no events."""
    may_be_short: bool = False
    """For the shell: True if a stream's first message may need no handler."""


class RequestHead(msgspec.Struct, frozen=True, eq=False):
    """Parsed request headers, shared by all calls that send identical headers."""

    path: str
    route: Route
    metadata: Mapping[str, str]
    """The first value for each text metadata key, excluding reserved fields."""
    pairs: Pairs
    """All metadata, including repeated and binary fields."""
    authority: str
    compressed: bool
    """True if messages may be compressed with gzip."""


class Event(msgspec.Struct, frozen=True, eq=False):
    """Base class for all events."""


class StreamEvent(Event, frozen=True):
    stream_id: int


class Request(StreamEvent, frozen=True, gc=False):
    """A complete call with its single message (rule 1)."""

    head: RequestHead
    timeout_s: float | None
    """The client's timeout, measured from when the headers arrived."""
    message: bytes


class StreamStarted(StreamEvent, frozen=True):
    """The start of a call with any number of messages (rule 2)."""

    head: RequestHead
    timeout_s: float | None


class MessageReceived(StreamEvent, frozen=True):
    """A complete, decompressed message."""

    message: bytes


class HalfClosed(StreamEvent, frozen=True):
    """The client has finished sending."""


class Cancelled(StreamEvent, frozen=True):
    """A call was cancelled or disconnected, and needs no response."""

    code: ErrorCode | int
    reason: str


class Writable(StreamEvent, frozen=True):
    """A stream's send queue has drained from its high to its low watermark."""


class HttpRequest(StreamEvent, frozen=True):
    """A complete non-gRPC request (``Limits.plain_http``)."""

    method: str
    path: str
    authority: str
    headers: Mapping[str, str]
    body: bytes


class UploadStarted(StreamEvent, frozen=True):
    """A non-gRPC request whose body is still arriving (``Limits.upload_paths``)."""

    request: HttpRequest
    buffer: bytearray
    """The connection appends the body to this; ``take_body`` removes from it."""


class UploadContinued(StreamEvent, frozen=True):
    """More of an upload has arrived."""

    is_complete: bool


class ResponseStarted(StreamEvent, frozen=True):
    """The response headers have arrived."""

    pairs: Pairs


class CallEnded(StreamEvent, frozen=True):
    """A client call has finished."""

    code: int
    """The gRPC status, synthesized locally if the connection or stream failed."""
    text: str
    details: bytes = b""
    """The decoded ``grpc-status-details-bin`` field."""
    pairs: Pairs = ()
    unprocessed: bool = False
    """True if the server definitely did not process the call, so retrying is safe."""


class CallsAllowed(Event, frozen=True):
    """``ClientConnection.can_call`` is True again."""


class GoingAway(Event, frozen=True):
    """The remote side sent GOAWAY. Only in-flight calls may continue."""

    last_stream_id: int
    code: ErrorCode | int
    reason: str


class PingReceived(Event, frozen=True):
    """Pings are waiting for ``ack_pings`` (``Limits.delay_ping_acks``)."""


class OtherProtocol(Event, frozen=True):
    """The first bytes are not HTTP/2; all further input is ignored."""

    data: bytes
    """All received bytes."""


class StreamAborted(StreamEvent, frozen=True):
    """We reset a stream because of a stream error. Used only for logging."""

    code: ErrorCode
    reason: str


class ConnectionFailed(Event, frozen=True):
    """The connection has failed: flush the output, then close the socket.

    Preceded by ``Cancelled`` or ``CallEnded`` for all open calls.
    """

    code: ErrorCode | int
    reason: str
    hostile: bool = False
    """True if an abuse limit was exceeded."""


class Drained(Event, frozen=True):
    """Draining is complete: flush the output, then close the socket."""
