"""The call objects that services use.

Invariants:

1. Everything runs on the connection's event loop (T-06), so there are no locks.
2. A unary call that completes immediately has no table entry and no timer.
3. A stream's input is not processed while its output exceeds the limit. It waits in the
   inbox, which is limited by the stream's credit. So a client that sends requests
   without reading the responses cannot exhaust memory.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore_net import deadlines
from revstore_net.backlog import SMALL_ANSWER_BYTES, TOO_SLOW
from revstore_tcp.framing import ProtocolError, RecordType, cut, record
from revstore_tcp.limits import MESSAGE_COST, RECORD_PAYLOAD_MAX, STREAM_WINDOW
from revstore_tcp.link import Cut
from revstore_tcp.messages import REPLY_OK, read_metadata, write_end, write_number
from revstore_tcp.outgoing import Outgoing

if TYPE_CHECKING:
    from revstore_tcp.server import ServerLink

_log = logs.get(__name__)

CLIENT_NAME_KEY = ":client-common-name"
"""Metadata name for the common name of a verified client certificate.

Clients cannot send it: the transport reserves names that start with a colon.
"""

_END = int(RecordType.END)
_SMALL_REPLY = 4096
"""Maximum total length of responses to the requests of one read for which the output
limit is not checked.
"""


class Served:
    """Base class for unary calls and streams."""

    __slots__ = ("_cancelled", "_link", "_metadata", "_raw", "_timer", "id")

    def __init__(self, link: ServerLink, number: int, raw: bytes) -> None:
        self._link = link
        self._raw = raw
        self._metadata: dict[str, str] | None = None
        self._cancelled = False
        self._timer: asyncio.TimerHandle | None = None
        self.id = number

    def metadata(self) -> Mapping[str, str]:
        """See ``Call``."""
        metadata = self._metadata
        if metadata is None:
            try:
                metadata = read_metadata(self._raw)
            except ProtocolError:
                # ServerLink has already checked the metadata.
                metadata = {}
            name = self._link.client_name
            if name:
                metadata[CLIENT_NAME_KEY] = name
            self._metadata = metadata
        return metadata

    def peer(self) -> str:
        """See ``Call``."""
        return self._link.peer_name()

    def cancelled(self) -> bool:
        """See ``Call``."""
        return self._cancelled

    def start_timer(self, timeout_s: float) -> None:
        """End the call well after its deadline, which the client enforces itself."""
        lifetime_s = deadlines.lifetime_s(timeout_s)
        self._timer = self._link.loop.call_later(lifetime_s, self._expire)

    def cancel(self, error: ApiError | None = None) -> None:
        """End the call for a reason outside the service."""

    def _expire(self) -> None:
        self._timer = None
        self.cancel(deadlines.EXPIRED)

    def _forget(self) -> None:
        if self._link.calls.pop(self.id, None) is not None:
            self._link.call_ended()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class UnaryCall(Served, Call):
    """A unary call; ``over`` is set once it completes or is cancelled."""

    __slots__ = ("over", "size")

    def __init__(self, link: ServerLink, number: int, raw: bytes) -> None:
        super().__init__(link, number, raw)
        self.over = False
        self.size = 0
        """Request size, if it counts toward the memory limit."""

    def reply(self, message: bytes) -> None:
        if self.over:
            return
        link = self._link
        size = len(message)
        if size > SMALL_ANSWER_BYTES and not link.serving.backlog.has_room(size):
            self.fail(TOO_SLOW)
            return
        self.over = True
        if len(message) < RECORD_PAYLOAD_MAX - len(REPLY_OK):
            link.add(record(_END, self.id, REPLY_OK + message))
        else:
            payload = REPLY_OK + message
            link.activate(Cut(link, payload, cut(_END, self.id, payload)))
        if len(message) > _SMALL_REPLY:
            link.check_output()
        self._forget()

    def fail(self, error: ApiError) -> None:
        if self.over:
            return
        self.over = True
        self._link.add(record(_END, self.id, write_end(error)))
        self._forget()

    def _forget(self) -> None:
        if self.size:
            self._link.requests.add(-self.size)
            self.size = 0
        super()._forget()

    def cancel(self, error: ApiError | None = None) -> None:
        if self.over:
            return
        self._cancelled = True
        if error is not None:
            self.fail(error)
        else:
            self.over = True
            self._forget()


class TcpStream(Served, Stream):
    """A streaming call: an output queue, an inbox, and the credit of both."""

    __slots__ = (
        "_consumed",
        "_finished",
        "_inbox",
        "_out",
        "_over",
        "_told",
        "_window",
        "handler",
    )

    def __init__(self, link: ServerLink, number: int, raw: bytes) -> None:
        super().__init__(link, number, raw)
        self._out = Outgoing(link, number)
        self._out.on_room = self._room
        self._out.on_ended = self._forget
        self._inbox: deque[bytes] = deque()
        self._finished = False
        """True if the client has ended its side."""
        self._window = STREAM_WINDOW
        """Bytes that the client may still send, from its point of view."""
        self._consumed = 0
        """Bytes processed since credit was last granted."""
        self._over = False
        self._told = False
        """True after the handler got ``on_cancel``. Invariant: it gets nothing
        afterwards.
        """
        self.handler = StreamHandler()

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def fail(self, error: ApiError) -> None:
        self._end(error)

    def finish(self) -> None:
        self._end(None)

    def send(self, message: bytes) -> None:
        if not self._over:
            self._out.send(message)
            if self._out.queued_bytes:
                self._link.note_backlog()

    def writable(self) -> bool:
        out = self._out
        if self._link.serving.backlog.is_writable(out.queued_bytes):
            return True
        out.congested = True
        return False

    @property
    def over(self) -> bool:
        """True if the service or the client has ended the stream."""
        return self._over

    def cancel(self, error: ApiError | None = None) -> None:
        if error is None:
            self._out.discard()
            self._forget()
        elif self._over:
            # Messages sent before the service ended the stream may still wait for
            # credit.
            return
        if self._over:
            return
        self._cancelled = True
        if error is None:
            self._over = True
            self._clear_inbox()
        else:
            self._out.discard_queue()
            self._end(error)
        self._told = True
        self._guard("on_cancel")

    # Called by the connection.

    def check_credit(self) -> None:
        """Check for credit before a message. Raises: ProtocolError: there is none."""
        if self._finished:
            raise ProtocolError("received a message after the client had finished")
        if self._window <= 0:
            raise ProtocolError("received a message without credit")

    def take_message(self, message: bytes) -> None:
        """Pass a message to the service, or queue it while too much output waits."""
        if self._over:
            return
        self._window -= len(message) + MESSAGE_COST
        if self._inbox or not self.writable():
            self._inbox.append(message)
            self._link.queued_bytes += len(message)
        else:
            self._consume(message)

    def take_finish(self) -> None:
        """Handle the end of the client's side."""
        if not self._finished:
            self._finished = True
            if not self._inbox and not self._over:
                self._guard("on_half_close")

    def take_credit(self, credit: int) -> None:
        """Handle further credit from the client."""
        self._out.grant(credit)

    # Helpers.

    def _consume(self, message: bytes) -> None:
        self._consumed += len(message) + MESSAGE_COST
        if self._consumed >= STREAM_WINDOW // 2 and not self._finished:
            credit, self._consumed = self._consumed, 0
            self._window += credit
            self._link.add(record(RecordType.CREDIT, self.id, write_number(credit)))
        self._guard("on_message", message)

    def _room(self) -> None:
        inbox = self._inbox
        while inbox and not self._over:
            if not self.writable():
                return
            message = inbox.popleft()
            self._link.queued_bytes -= len(message)
            self._consume(message)
            if not inbox and self._finished and not self._over:
                self._guard("on_half_close")
        if not self._over:
            self._guard("on_writable")

    def _clear_inbox(self) -> None:
        self._link.queued_bytes -= sum(map(len, self._inbox))
        self._inbox.clear()

    def _guard(self, step: str, *arguments: bytes) -> None:
        """Run a callback; an exception ends the stream (T-05)."""
        try:
            getattr(self.handler, step)(*arguments)
        except Exception:
            _log.exception("unhandled exception in a stream handler", step=step)
            self._end(INTERNAL_ERROR)

    def _end(self, error: ApiError | None) -> None:
        if self._over:
            return
        self._over = True
        self._clear_inbox()
        self._out.end(record(_END, self.id, write_end(error)))
