"""Calls into a service table without a network.

Everything runs on the caller's thread, so an immediate response is available as soon as
``invoke`` returns. Transport contract clauses T-01 to T-05 apply.

A call drops its callbacks when it ends. They usually refer back to it, and the cycle
would keep its messages in memory until the garbage collector runs, which is rare.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    Call,
    OnRoom,
    ServiceTable,
    Stream,
    StreamHandler,
)
from revstore.interfaces.transport_tools import (
    INTERNAL_ERROR,
    services_of,
    unimplemented,
)

_log = logging.getLogger(logs.logger_name(__name__))

NO_METADATA: Mapping[str, str] = MappingProxyType({})

NO_HANDLER = StreamHandler()

QUEUE_MESSAGES_MAX = 64
"""By default, a stream stops being writable once this many messages are unread."""
QUEUE_BYTES_MAX = 1024 * 1024
"""A stream also stops being writable once this many bytes are unread."""


@dataclass(eq=False, slots=True, repr=False)
class _InProcessCall(Call):
    _metadata: Mapping[str, str] = field(default_factory=dict)
    address: str = field(default="", kw_only=True)
    """The client's address, if the call is made on behalf of a remote client."""
    _cancelled: bool = field(default=False, init=False)

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def peer(self) -> str:
        return self.address or "inprocess"

    def cancelled(self) -> bool:
        return self._cancelled


@dataclass(eq=False, slots=True, repr=False)
class DirectCall(_InProcessCall):
    """A unary call; ``outcome`` is None until it completes."""

    on_done: Callable[[DirectCall], None] | None = None
    outcome: bytes | ApiError | None = None
    claim_remote_room: Callable[[int, OnRoom], bool] | None = None
    """Set if the response goes on to a remote client."""

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        if self.outcome is not None or self._cancelled:
            return False
        return self.claim_remote_room is None or self.claim_remote_room(size, on_room)

    def reply(self, message: bytes) -> None:
        self._complete(message)

    def fail(self, error: ApiError) -> None:
        self._complete(error)

    def cancel(self) -> None:
        """Cancel the call; any later response is dropped."""
        self._cancelled = True
        self.on_done = self.claim_remote_room = None

    def result(self) -> bytes:
        """Return the response, or raise the call's ``ApiError``."""
        if self.outcome is None:
            raise LookupError("the call has no response yet")
        if isinstance(self.outcome, ApiError):
            raise self.outcome.fresh()
        return self.outcome

    def _complete(self, outcome: bytes | ApiError) -> None:
        if self.outcome is not None or self._cancelled:
            return
        self.outcome = outcome
        on_done = self.on_done
        self.on_done = self.claim_remote_room = None
        if on_done is not None:
            on_done(self)


@dataclass(eq=False, slots=True, repr=False)
class DirectStream(_InProcessCall, Stream):
    """Both ends of a streaming call."""

    queue_messages_max: int = QUEUE_MESSAGES_MAX
    handler: StreamHandler = NO_HANDLER
    queue: deque[bytes] = field(default_factory=deque)
    closed: bool = False
    """True once either side has closed the stream. Queued messages remain readable."""
    error: ApiError | None = None
    on_event: Callable[[], None] | None = None
    """Called whenever a message is queued or the stream closes."""
    queued_bytes: int = 0
    _blocked: bool = False

    # Server side.

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def fail(self, error: ApiError) -> None:
        self._complete(error)

    def send(self, message: bytes) -> None:
        if self.closed:
            return
        self.queue.append(message)
        self.queued_bytes += len(message)
        self._notify()

    def writable(self) -> bool:
        if self._has_room():
            return True
        self._blocked = True
        return False

    def finish(self) -> None:
        self._complete(None)

    # Client side.

    def push(self, message: bytes) -> None:
        """Send a message to the service; ignored after the stream has ended."""
        if not self.closed:
            self._guard(lambda: self.handler.on_message(message))

    def half_close(self) -> None:
        if not self.closed:
            self._guard(self.handler.on_half_close)

    def cancel(self) -> None:
        """Cancel the stream and notify the service, unless it is already closed."""
        if self.closed:
            return
        self._cancelled = True
        self.closed = True
        self._guard(self.handler.on_cancel)
        self._notify_closed()

    def abort(self, error: ApiError) -> None:
        """Like ``cancel``, but the stream ends with an error."""
        if not self.closed:
            handler = self.handler
            self.fail(error)
            self._guard(handler.on_cancel)

    def take(self) -> bytes | None:
        """Return the next response, if any, and unblock the service if possible."""
        if not self.queue:
            return None
        message = self.queue.popleft()
        self.queued_bytes -= len(message)
        if self._blocked and self._has_room():
            self._blocked = False
            if not self.closed:
                self._guard(self.handler.on_writable)
        return message

    def take_all(self) -> list[bytes]:
        """Return all messages that are available without waiting."""
        return list(iter(self.take, None))

    def _has_room(self) -> bool:
        return (
            len(self.queue) < self.queue_messages_max
            and self.queued_bytes < QUEUE_BYTES_MAX
        )

    def _complete(self, error: ApiError | None) -> None:
        if self.closed:
            return
        self.closed = True
        self.error = error
        self._notify_closed()

    def _notify_closed(self) -> None:
        self.handler = NO_HANDLER
        self._notify()
        self.on_event = None

    def _notify(self) -> None:
        if self.on_event is not None:
            self.on_event()

    def _guard(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception:
            _log.exception("unhandled exception in a stream handler")
            self._complete(INTERNAL_ERROR)


def invoke(
    table: ServiceTable,
    path: str,
    message: bytes,
    metadata: Mapping[str, str] = NO_METADATA,
    on_done: Callable[[DirectCall], None] | None = None,
    address: str = "",
    claim_room: Callable[[int, OnRoom], bool] | None = None,
) -> DirectCall:
    """Start a unary call. Errors are stored in its ``outcome``, never raised."""
    call = DirectCall(metadata, on_done, address=address, claim_remote_room=claim_room)
    method = table.get(path)
    if method is None or method.unary is None:
        call.fail(unimplemented(services_of(table), path))
        return call
    try:
        method.unary(call, message)
    except Exception:
        _log.exception("unhandled exception in the handler for %s", path)
        call.fail(INTERNAL_ERROR)
    return call


def open_stream(
    table: ServiceTable,
    path: str,
    metadata: Mapping[str, str] = NO_METADATA,
    queue_messages_max: int = QUEUE_MESSAGES_MAX,
    address: str = "",
) -> DirectStream:
    stream = DirectStream(metadata, queue_messages_max, address=address)
    method = table.get(path)
    if method is None or method.stream is None:
        stream.fail(unimplemented(services_of(table), path))
        return stream
    try:
        handler = method.stream(stream)
    except Exception:
        _log.exception("unhandled exception while opening a stream for %s", path)
        stream.fail(INTERNAL_ERROR)
    else:
        if not stream.closed:
            stream.handler = handler
    return stream
