"""HTTP/1.1 on a connection whose client uses it instead of HTTP/2.

Invariants:

1. Requests are answered one at a time; pipelined ones are queued, within the limits.
2. A request that cannot be parsed gets an error response, and the connection is closed.
   A request that two parsers could interpret differently must not be processed at all
   (RFC 9112, section 11.2).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from http import HTTPStatus

from revstore.interfaces.transport import GiveUp, HttpBody, HttpHandler
from revstore.interfaces.transport_tools import TEXT
from revstore_grpc.chunks import BodyTooLongError, ChunkedBody, ChunkError
from revstore_grpc.limits import HTTP_BODY_BYTES_MAX, HTTP_HEAD_BYTES_MAX, HTTP_IDLE_S

_HEAD_END = b"\r\n\r\n"
_TOO_LONG = "request body too large\n"

_Request = tuple[str, str, dict[str, str], bytes]
"""Method, target, headers and body."""


def is_secure(transport: asyncio.BaseTransport | None) -> bool:
    """Return True if a connection is encrypted."""
    return transport is not None and transport.get_extra_info("sslcontext") is not None


class _RefusalError(Exception):
    """Causes an error response; no further input is read."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class Http1:
    """The HTTP/1.1 side of one connection."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        transport: asyncio.Transport,
        handler: HttpHandler,
        body_bytes_max: int = HTTP_BODY_BYTES_MAX,
    ) -> None:
        self._loop = loop
        self._transport = transport
        self._handler = handler
        self._body_bytes_max = body_bytes_max
        self._secure = is_secure(transport)
        self._buffer = b""
        self._busy = False
        self._over = False
        self._last = False
        """True if the connection is closed after the response."""
        self._bodiless = False
        self._chunked = True
        """True if the client supports chunked bodies."""
        self._continues = False
        """True if the client waits for "100 Continue" before it sends the body."""
        self._body: HttpBody | None = None
        """The rest of a response body that is being generated."""
        self._give_up: GiveUp | None = None
        self._chunks: ChunkedBody | None = None
        """The body of the incoming request, if it is chunked."""
        self._incoming: tuple[str, str, dict[str, str]] = "", "", {}
        """Method, target and headers of that request."""
        self._paused = False
        self._pumps_soon = False
        """True if the next part of the body is scheduled for the next iteration."""
        self._timer = loop.call_later(HTTP_IDLE_S, self._idle)

    def receive(self, data: bytes) -> None:
        """Process received bytes."""
        if self._over:
            return
        self._buffer += data
        if not self._busy:
            self._next()
        elif len(self._buffer) > HTTP_HEAD_BYTES_MAX + self._body_bytes_max:
            self._end()

    @property
    def kept_bytes(self) -> int:
        """Number of received bytes that were not processed yet."""
        chunks = self._chunks
        return len(self._buffer) + (0 if chunks is None else chunks.kept_bytes)

    def finish(self) -> bool:
        """Close after the current response; return False if there is none."""
        self._last = True
        return self._busy and not self._over

    def pause(self) -> None:
        """Called when the socket is no longer writable."""
        self._paused = True

    def resume(self) -> None:
        """Called when the socket is writable again."""
        self._paused = False
        self._pump()

    def lost(self) -> None:
        """Called when the connection is lost."""
        self._over = True
        self._timer.cancel()
        body, self._body = self._body, None
        give_up, self._give_up = self._give_up, None
        if body is not None:
            body.close()
        elif give_up is not None and self._busy:
            give_up()

    def _next(self) -> None:
        """Process the next request, if it is complete."""
        try:
            request = self._parse_request()
        except _RefusalError as refusal:
            self._last = True
            self._write(refusal.status, TEXT, refusal.text.encode())
            self._end()
            return
        if request is None:
            if self._continues:
                self._continues = False
                self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            return
        self._busy = True
        self._timer.cancel()
        method, target, headers, body = request
        self._give_up = self._handler.serve(
            method, target, headers, body, self._respond, secure=self._secure
        )

    def _parse_request(self) -> _Request | None:
        if self._chunks is not None:
            return self._parse_chunks()
        head, mark, rest = self._buffer.partition(_HEAD_END)
        if len(head) > HTTP_HEAD_BYTES_MAX:
            raise _RefusalError(431, "request headers too large\n")
        if not mark:
            return None
        first, *lines = head.decode("latin-1").split("\r\n")
        words = first.split(" ")
        if len(words) != 3 or not words[2].startswith("HTTP/1."):
            raise _RefusalError(400, "this port speaks gRPC, HTTP/2 and HTTP/1.1\n")
        headers = _headers(lines)
        wish = headers.get("connection", "").lower()
        self._last = "close" in wish or (
            words[2] == "HTTP/1.0" and "keep-alive" not in wish
        )
        self._bodiless = words[0] == "HEAD"
        self._chunked = words[2] != "HTTP/1.0"
        if "transfer-encoding" in headers:
            if headers["transfer-encoding"].lower() != "chunked" or not self._chunked:
                raise _RefusalError(501, "unsupported transfer-encoding\n")
            if "content-length" in headers:
                raise _RefusalError(400, "chunked body with content-length\n")
            self._continues = not rest and _expects_continue(headers)
            self._incoming = words[0], words[1], headers
            self._chunks, self._buffer = ChunkedBody(self._body_bytes_max), rest
            return self._parse_chunks()
        length = headers.get("content-length", "0")
        if not (length.isascii() and length.isdigit()):
            raise _RefusalError(400, "invalid content-length\n")
        if len(length) > 10 or int(length) > self._body_bytes_max:
            raise _RefusalError(413, _TOO_LONG)
        if len(rest) < int(length):
            # Send "100 Continue" only once.
            self._continues = not rest and _expects_continue(headers)
            return None
        body, self._buffer = rest[: int(length)], rest[int(length) :]
        return words[0], words[1], headers, body

    def _parse_chunks(self) -> _Request | None:
        """Return the request with a chunked body, if it is complete."""
        assert self._chunks is not None
        data, self._buffer = self._buffer, b""
        try:
            rest = self._chunks.receive(data)
        except ChunkError:
            raise _RefusalError(400, "malformed chunked body\n") from None
        except BodyTooLongError:
            raise _RefusalError(413, _TOO_LONG) from None
        if rest is None:
            return None
        body, self._chunks, self._buffer = bytes(self._chunks.content), None, rest
        return *self._incoming, body

    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        if isinstance(body, HttpBody):
            self._begin(status, headers, body)
        elif not self._over:
            self._write(status, headers, body)
            self._finish_response()

    def _begin(self, status: int, headers: Mapping[str, str], body: HttpBody) -> None:
        """Send the headers of a response, then its body as it is generated."""
        if self._over:
            body.close()
            return
        if self._chunked:
            headers = {**headers, "transfer-encoding": "chunked"}
        else:
            self._last = True
        self._transport.write(self._head(status, headers))
        self._body = body
        body.start(self._pump)
        self._pump()

    def _pump(self) -> None:
        """Send the next part of the body, if the socket is writable."""
        if self._body is None or self._paused or self._over or self._pumps_soon:
            return
        piece = self._body.take()
        if piece is None:
            self._body = None
            if self._chunked:
                self._transport.write(b"0\r\n\r\n")
            self._finish_response()
        elif piece:
            chunk = b"%x\r\n%b\r\n" % (len(piece), piece)
            self._transport.write(chunk if self._chunked else piece)
            # Send one part per loop iteration, so that a long body does not
            # delay others.
            self._pumps_soon = True
            self._loop.call_soon(self._resume_pump)

    def _resume_pump(self) -> None:
        self._pumps_soon = False
        self._pump()

    def _finish_response(self) -> None:
        """Continue with the next request, or close."""
        self._busy = False
        if self._last:
            self._end()
        else:
            self._timer.cancel()
            self._timer = self._loop.call_later(HTTP_IDLE_S, self._idle)
            # Continue in the next iteration, so that pipelined requests do not recurse.
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        if not self._busy and not self._over:
            self._next()

    def _write(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        head = self._head(status, {**headers, "content-length": str(len(body))})
        self._transport.write(head if self._bodiless else head + body)

    def _head(self, status: int, headers: Mapping[str, str]) -> bytes:
        lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if self._last:
            lines.append("connection: close")
        return "\r\n".join([*lines, "", ""]).encode("latin-1")

    def _idle(self) -> None:
        self._end()

    def _end(self) -> None:
        if not self._over:
            self._over = True
            self._timer.cancel()
            self._transport.close()


def _expects_continue(headers: Mapping[str, str]) -> bool:
    """Return True if the client waits for "100 Continue" before it sends the body."""
    return headers.get("expect", "").lower() == "100-continue"


def _headers(lines: list[str]) -> dict[str, str]:
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or not name or name != name.strip():
            raise _RefusalError(400, "malformed request header\n")
        name = name.lower()
        if (
            name == "content-length"
            and headers.get(name, value.strip()) != value.strip()
        ):
            raise _RefusalError(400, "duplicate content-length\n")
        if name == "transfer-encoding" and name in headers:
            raise _RefusalError(400, "duplicate transfer-encoding\n")
        headers.setdefault(name, value.strip())
    return headers
