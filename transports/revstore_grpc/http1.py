"""HTTP/1.1 on a gRPC port. h11 parses and serializes; this module sets the limits.

Invariants:

1. Requests are served one at a time, and only while the socket is writable. Pipelined
   requests are buffered, up to a limit.
2. A malformed request gets an error response and closes the connection. That includes
   any request that two parsers could interpret differently (RFC 9112, section 11.2).
3. A client is disconnected if it takes ``STALL_TIMEOUT_S`` to send a request, counted
   from its first byte, or reads nothing of a finished response for that long.
4. Between requests there is no timeout; see ``revstore_net.idle_connections``.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Mapping
from http.client import responses
from typing import TYPE_CHECKING

import h11

from revstore.interfaces.transport import HttpBody
from revstore.interfaces.transport_tools import TEXT
from revstore_grpc.limits import HTTP_HEAD_BYTES_MAX
from revstore_grpc.plain_http import HttpContext, Request, Responder
from revstore_net.errors import HttpStatusError
from revstore_net.idle_connections import idle_connections

if TYPE_CHECKING:
    from asyncio import TimerHandle

STALL_TIMEOUT_S = 30.0
CHUNK_LINE_BYTES_MAX = 8192
"""Size limit for an unfinished chunk-size line, and for unfinished trailers."""
FEED_BYTES = 64 * 1024
"""Input goes to h11 in pieces, because h11 only limits what it cannot parse yet."""
WRITE_BYTES = 256 * 1024
"""Output goes to the transport in pieces. A TLS transport would take a response of any
size without counting it as unsent, and the connection would pass for idle."""
EVENTS_PER_ITERATION = 128
"""Bounds the time that a body of tiny chunks takes from other connections."""

_TOO_LARGE = "request body too large"
_HEAD_TOO_LARGE = "request headers too large"
_BAD_CHUNK = "malformed chunked body"
_ORIGIN = re.compile(r"^https?://[^/?]*")
_LINE_BREAKS = re.compile(r"[\s\0]+")


class Http1(Responder):
    """Takes over a connection whose client speaks HTTP/1.1."""

    def __init__(self, context: HttpContext, body_bytes_max: int) -> None:
        super().__init__(context)
        self._transport = context.link.transport
        self._body_bytes_max = body_bytes_max
        self._parser = h11.Connection(h11.SERVER, HTTP_HEAD_BYTES_MAX)
        self._input = bytearray()
        """Bytes that the parser has not seen yet."""
        self._head: h11.Request | None = None
        self._request_body = bytearray()
        self._output: deque[memoryview] = deque()
        """Pieces that wait for the transport to become writable."""
        self._busy = False
        self._closed = False
        self._close_after_response = False
        self._is_scheduled = False
        self._has_partial_request = False
        self._timer: TimerHandle | None = None
        self._idle = idle_connections()
        self._await_client()

    @property
    def buffered_bytes(self) -> int:
        """The amount of input that has not been passed to the handler yet."""
        return len(self._input) + len(self._request_body)

    def receive(self, data: bytes) -> None:
        if self._closed:
            return
        if not self._has_partial_request:
            self._has_partial_request = True
            self._idle.discard(self._link)
            self._cancel_timer()  # The request gets the whole timeout.
        self._input += data
        if not self._is_scheduled:
            self._serve_next()
        if len(self._input) > HTTP_HEAD_BYTES_MAX + self._body_bytes_max:
            self._close()

    def on_writable(self) -> None:
        self.paused = False
        self._flush()
        self._pump()
        if not (self._has_partial_request or self._closed):
            self._cancel_timer()  # The connection may be idle now.
        self._serve_soon()

    def drain(self) -> bool:
        """Close after the current response. Return False if there is none."""
        self._close_after_response = True
        if self._output and not self._busy:
            self._close()
        return bool(self._output) or (self._busy and not self._closed)

    def cancel(self) -> None:
        self._closed = True
        self._output.clear()
        self._idle.discard(self._link)
        self._cancel_timer()
        if self._busy:
            super().cancel()

    def _serve_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._serve_next)

    def _serve_next(self) -> None:
        self._is_scheduled = False
        if not (self._busy or self.paused or self._closed):
            self._serve_request()
        if not (self._busy or self._closed or self._is_scheduled or self._timer):
            self._await_client()

    def _serve_request(self) -> None:
        try:
            request = self._read_request()
        except HttpStatusError as error:
            self._close_after_response = True
            self._respond(error.status, TEXT, f"{error}\n".encode())
            return
        if request is not None:
            self._busy = True
            self._cancel_timer()
            self.serve(request)
        self._context.track_partial(self.buffered_bytes)

    def _read_request(self) -> Request | None:
        """Return the next request, or None if it is incomplete."""
        for _ in range(EVENTS_PER_ITERATION):
            event = self._next_event()
            if isinstance(event, h11.Request):
                self._head = event
                _check_head(event, self._body_bytes_max)
            elif isinstance(event, h11.Data):
                self._request_body += event.data
                if len(self._request_body) > self._body_bytes_max:
                    raise HttpStatusError(413, _TOO_LARGE)
            elif isinstance(event, h11.EndOfMessage):
                assert self._head is not None
                body, self._request_body = bytes(self._request_body), bytearray()
                return _make_request(self._head, body)
            elif self._input:
                self._parser.receive_data(bytes(self._input[:FEED_BYTES]))
                del self._input[:FEED_BYTES]
            else:
                self._wait_for_input()
                return None
        self._serve_soon()
        return None

    def _next_event(self) -> object:
        try:
            return self._parser.next_event()
        except h11.RemoteProtocolError as error:
            # h11 raises it from a frame that refers to it. That cycle would keep this
            # connection, and its input, in memory.
            error.__traceback__ = None
            status = error.error_status_hint
            if self._head is not None:
                raise HttpStatusError(400, _BAD_CHUNK) from error
            if status == 431:
                raise HttpStatusError(status, _HEAD_TOO_LARGE) from error
            # Leave out the input that h11 quotes.
            reason = str(error).partition(":")[0]
            hint = "this port speaks gRPC, HTTP/2 and HTTP/1.1"
            raise HttpStatusError(status, f"{reason}; {hint}") from error

    def _wait_for_input(self) -> None:
        parser = self._parser
        if (
            self._head is not None
            and len(parser.trailing_data[0]) > CHUNK_LINE_BYTES_MAX
        ):
            raise HttpStatusError(400, _BAD_CHUNK)
        if parser.they_are_waiting_for_100_continue:
            self._send(
                h11.InformationalResponse(
                    status_code=100, headers=[], reason="Continue"
                )
            )

    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        head_only = self._head is not None and self._head.method == b"HEAD"
        if isinstance(body, HttpBody) and (self._closed or head_only):
            body.close()
        if self._closed:
            return
        fields = [
            (name.encode(), _LINE_BREAKS.sub(" ", value).strip().encode())
            for name, value in headers.items()
        ]
        if not isinstance(body, HttpBody):
            fields.append((b"content-length", b"%d" % len(body)))
        if self._close_after_response:
            fields.append((b"connection", b"close"))
        reason = responses.get(status, "")
        head = h11.Response(status_code=status, headers=fields, reason=reason)
        if head_only:
            self._finish_response(head)
        elif isinstance(body, HttpBody):
            self._send(head)
            self._stream(body)
        else:
            self._finish_response(head, h11.Data(body))

    def _pump(self) -> None:
        if not self._closed:
            super()._pump()

    def _write_chunks(self, chunks: list[bytes], is_end: bool) -> None:
        # Chunks are never joined, because some clients parse each as one message.
        if is_end:
            self._finish_response(*map(h11.Data, chunks))
        else:
            self._send(*map(h11.Data, chunks))

    def _send(self, *events: h11.Event) -> None:
        data = memoryview(b"".join([self._parser.send(e) or b"" for e in events]))
        for start in range(0, len(data), WRITE_BYTES):
            self._output.append(data[start : start + WRITE_BYTES])
        self._flush()

    def _flush(self) -> None:
        transport = self._transport
        while self._output and not self.paused and not transport.is_closing():
            transport.write(self._output.popleft())
        self._update_backlog()
        # Never close twice; see ``BaseLink``.
        if self._closed and not self._output and not transport.is_closing():
            transport.close()

    def _update_backlog(self) -> None:
        unsent = retained = 0
        if self.paused and not self._link.closing:
            unsent = self._unsent_bytes()
            if self._output:
                # The pieces are views, which keep their whole response in memory.
                retained = max(len(memoryview(self._output[0].obj)) - unsent, 0)
        self._context.backlog.set(self._link, unsent, retained)

    def _unsent_bytes(self) -> int:
        return sum(map(len, self._output)) + self._transport.get_write_buffer_size()

    def _finish_response(self, *events: h11.Event) -> None:
        self._send(*events, h11.EndOfMessage())
        self._busy, self._head = False, None
        if self._close_after_response or self._parser.our_state is not h11.DONE:
            self._close()
            return
        self._parser.start_next_cycle()
        self._has_partial_request = bool(self._input or self._parser.trailing_data[0])
        # Defer, so that pipelined requests do not recurse, and so that uvloop has sent
        # the response when we check whether the connection is idle.
        self._serve_soon()

    def _await_client(self) -> None:
        """Start the timeout if it is the client's turn to act, or else become idle."""
        self._cancel_timer()
        unsent = self._unsent_bytes()
        if unsent or self._has_partial_request or self._closed:
            self._timer = self._loop.call_later(
                STALL_TIMEOUT_S, self._on_timeout, unsent
            )
        else:
            self._idle.add(self._link)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timeout(self, unsent_before: int) -> None:
        if self._unsent_bytes() < unsent_before:
            self._await_client()  # The client has read some or all of its response.
        elif unsent_before or self._closed:
            self._transport.abort()
        else:
            self._close()

    def _close(self) -> None:
        """Close once the output is sent; the timer aborts if it never is."""
        if not self._closed:
            self._closed = True
            self._await_client()
            self._flush()


def _check_head(head: h11.Request, body_bytes_max: int) -> None:
    """Reject the requests that h11 tolerates, but that we or a proxy might misread."""
    size = sum(len(name) + len(value) + len(": \r\n") for name, value in head.headers)
    if size + len(head.target) > HTTP_HEAD_BYTES_MAX:
        raise HttpStatusError(431, _HEAD_TOO_LARGE)
    if not head.http_version.startswith(b"1."):
        raise HttpStatusError(400, "unsupported HTTP version")
    if head.method == b"CONNECT":
        raise HttpStatusError(501, "this server is not a proxy")
    headers = dict(head.headers)
    if b"transfer-encoding" in headers:
        if head.http_version == b"1.0":
            raise HttpStatusError(501, "unsupported transfer-encoding")
        if b"content-length" in headers:
            raise HttpStatusError(400, "chunked body with content-length")
    if int(headers.get(b"content-length", 0)) > body_bytes_max:
        raise HttpStatusError(413, _TOO_LARGE)


def _make_request(head: h11.Request, body: bytes) -> Request:
    headers: dict[str, str] = {}
    for name, value in head.headers:
        headers.setdefault(name.decode(), value.decode("latin-1"))
    # A proxy may send the whole URL (RFC 9112, section 3.2.2).
    return head.method.decode(), _ORIGIN.sub("", head.target.decode()), headers, body
