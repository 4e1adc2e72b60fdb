"""Plain (non-gRPC) requests over HTTP/1.1 and HTTP/2.

Invariants for HTTP/1.1:

1. Requests are served one at a time, and only while the socket is writable. Pipelined
   requests are buffered, up to a limit.
2. A malformed request gets an error response and closes the connection. That includes
   any request that two parsers could interpret differently (RFC 9112, section 11.2).
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING

from revstore.interfaces.transport import GiveUp, HttpBody
from revstore.interfaces.transport_tools import TEXT
from revstore_grpc.limits import HTTP_HEAD_BYTES_MAX, HTTP_IDLE_S
from revstore_net.errors import HttpStatusError
from revstore_net.unread_responses import STREAM_QUEUE_BYTES_FLOOR

if TYPE_CHECKING:
    from revstore_grpc.server import ServerLink

CHUNK_LINE_BYTES_MAX = 4096
"""Size limit for a chunk-size line, and for the trailers."""

_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]{1,8})[ \t]*(?:;.*)?")
_TOO_LARGE = "request body too large"
_BAD_CHUNK = "malformed chunked body"

_Request = tuple[str, str, Mapping[str, str], bytes]
"""Method, target, headers and body."""


class _Responder(ABC):
    """Passes requests to the handler and streams response bodies with backpressure."""

    def __init__(self, link: ServerLink) -> None:
        self._link = link
        self._loop = link.loop
        self._body: HttpBody | None = None
        self._cancel_request: GiveUp | None = None
        self._pump_scheduled = False
        self.paused = False

    @abstractmethod
    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        """Send the handler's response."""

    @abstractmethod
    def _write_chunk(self, chunk: bytes | None) -> None:
        """Send part of a streamed body. None marks the end."""

    def serve(self, request: _Request) -> None:
        handler = self._link.server.http
        assert handler is not None
        secure = self._link.transport.get_extra_info("sslcontext") is not None
        self._cancel_request = handler.serve(*request, self._respond, secure=secure)

    def on_writable(self) -> None:
        self.paused = False
        self._pump()

    def cancel(self) -> None:
        """Abandon the current response because the client has gone away."""
        body, self._body = self._body, None
        if body is not None:
            body.close()
        elif self._cancel_request is not None:
            self._cancel_request()

    def _stream(self, body: HttpBody) -> None:
        self._body = body
        body.start(self._pump)
        self._pump()

    def _pump(self) -> None:
        if self._body is None or self.paused or self._pump_scheduled:
            return
        chunk = self._body.take()
        if chunk is None:
            self._body = None
            self._write_chunk(None)
        elif chunk:
            self._write_chunk(chunk)
            # Yield to the event loop so that a long body cannot starve other requests.
            self._pump_scheduled = True
            self._loop.call_soon(self._resume_pump)

    def _resume_pump(self) -> None:
        self._pump_scheduled = False
        self._pump()


class Http2Response(_Responder):
    """An HTTP/2 response. It stays in ``ServerLink.responses`` until it completes."""

    def __init__(self, link: ServerLink, stream_id: int) -> None:
        super().__init__(link)
        self._id = stream_id
        link.responses[stream_id] = self

    def cancel(self) -> None:
        if self._link.responses.pop(self._id, None):
            super().cancel()

    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        link = self._link
        if not isinstance(body, HttpBody):
            if link.responses.pop(self._id, None):
                link.connection.respond(self._id, status, headers.items(), body)
        elif self._id in link.responses:
            link.connection.respond(self._id, status, headers.items(), None)
            self._stream(body)
        else:
            body.close()
        link.schedule_flush()

    def _write_chunk(self, chunk: bytes | None) -> None:
        link = self._link
        if chunk is None:
            del link.responses[self._id]
            link.connection.end_body(self._id)
        else:
            queued = link.connection.send_body(self._id, chunk)
            self.paused = queued >= STREAM_QUEUE_BYTES_FLOOR
            if queued < 0:
                self.cancel()
        link.schedule_flush()


class Http1(_Responder):
    """Takes over a connection whose client speaks HTTP/1.1."""

    def __init__(self, link: ServerLink) -> None:
        super().__init__(link)
        self._transport = link.transport
        self._body_bytes_max = link.server.limits.body_bytes_max
        self._buffer = b""
        self._busy = False
        self._closed = False
        self._close_after_response = False
        self._head_only = False
        self._supports_chunks = True
        self._send_continue = False
        self._chunked: _ChunkedRequest | None = None
        self._timer = self._loop.call_later(HTTP_IDLE_S, self._close)

    @property
    def buffered_bytes(self) -> int:
        """The amount of input that has not been passed to the handler yet."""
        chunked = self._chunked
        pending = len(chunked.body) + len(chunked.buffer) if chunked else 0
        return len(self._buffer) + pending

    def receive(self, data: bytes) -> None:
        if self._closed:
            return
        self._buffer += data
        if not self._busy and not self.paused:
            self._serve_next()
        elif len(self._buffer) > HTTP_HEAD_BYTES_MAX + self._body_bytes_max:
            self._close()

    def on_writable(self) -> None:
        super().on_writable()
        self._loop.call_soon(self._serve_next)

    def drain(self) -> bool:
        """Close after the current response. Return False if there is none."""
        self._close_after_response = True
        return self._busy and not self._closed

    def cancel(self) -> None:
        self._closed = True
        self._timer.cancel()
        if self._busy:
            super().cancel()
        self._cancel_request = None

    def _serve_next(self) -> None:
        if self._busy or self.paused or self._closed:
            return
        try:
            request = self._parse_request()
        except HttpStatusError as error:
            self._close_after_response = True
            self._respond(error.status, TEXT, f"{error}\n".encode())
            return
        if request is not None:
            self._busy = True
            self._timer.cancel()
            self.serve(request)
        elif self._send_continue:
            self._send_continue = False
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def _parse_request(self) -> _Request | None:
        """Return the next request, or None if it is incomplete."""
        if (chunked := self._chunked) is not None:
            rest = chunked.feed(self._buffer, self._body_bytes_max)
            self._buffer = rest or b""
            if rest is None:
                return None
            self._chunked = None
            return chunked.method, chunked.target, chunked.headers, bytes(chunked.body)
        head, separator, rest = self._buffer.partition(b"\r\n\r\n")
        if len(head) > HTTP_HEAD_BYTES_MAX:
            raise HttpStatusError(431, "request headers too large")
        if not separator:
            return None
        request_line, *lines = head.decode("latin-1").split("\r\n")
        words = request_line.split(" ")
        if len(words) != 3 or not words[2].startswith("HTTP/1."):
            raise HttpStatusError(400, "this port speaks gRPC, HTTP/2 and HTTP/1.1")
        method, target, version = words
        headers = _parse_headers(lines)
        connection = headers.get("connection", "").lower()
        self._close_after_response = "close" in connection or (
            version == "HTTP/1.0" and "keep-alive" not in connection
        )
        self._head_only = method == "HEAD"
        self._supports_chunks = version != "HTTP/1.0"
        # Headers are reparsed as the body arrives; send "100 Continue" only once.
        expects_continue = (
            not rest and headers.get("expect", "").lower() == "100-continue"
        )
        if (encoding := headers.get("transfer-encoding")) is not None:
            if encoding.lower() != "chunked" or not self._supports_chunks:
                raise HttpStatusError(501, "unsupported transfer-encoding")
            if "content-length" in headers:
                raise HttpStatusError(400, "chunked body with content-length")
            self._send_continue = expects_continue
            self._chunked, self._buffer = _ChunkedRequest(method, target, headers), rest
            return self._parse_request()
        length = headers.get("content-length", "0")
        if not (length.isascii() and length.isdigit()):
            raise HttpStatusError(400, "invalid content-length")
        if len(length) > 10 or int(length) > self._body_bytes_max:
            raise HttpStatusError(413, _TOO_LARGE)
        if len(rest) < int(length):
            self._send_continue = expects_continue
            return None
        body, self._buffer = rest[: int(length)], rest[int(length) :]
        return method, target, headers, body

    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        if self._closed:
            if isinstance(body, HttpBody):
                body.close()
        elif isinstance(body, HttpBody):
            if self._supports_chunks:
                headers = {**headers, "transfer-encoding": "chunked"}
            else:
                self._close_after_response = True
            self._transport.write(self._encode_head(status, headers))
            self._stream(body)
        else:
            headers = {**headers, "content-length": str(len(body))}
            head = self._encode_head(status, headers)
            self._transport.write(head if self._head_only else head + body)
            self._finish_response()

    def _pump(self) -> None:
        if not self._closed:
            super()._pump()

    def _write_chunk(self, chunk: bytes | None) -> None:
        data = chunk or b""
        if self._supports_chunks:
            data = b"%x\r\n%b\r\n" % (len(data), data)
        self._transport.write(data)
        if chunk is None:
            self._finish_response()

    def _finish_response(self) -> None:
        self._busy = False
        if self._close_after_response:
            self._close()
        else:
            self._timer.cancel()
            self._timer = self._loop.call_later(HTTP_IDLE_S, self._close)
            # Defer, so that pipelined requests do not recurse.
            self._loop.call_soon(self._serve_next)

    def _encode_head(self, status: int, headers: Mapping[str, str]) -> bytes:
        lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if self._close_after_response:
            lines.append("connection: close")
        return "\r\n".join([*lines, "", ""]).encode("latin-1")

    def _close(self) -> None:
        if not self._closed:
            self._closed = True
            self._timer.cancel()
            self._transport.close()


@dataclass
class _ChunkedRequest:
    """A request whose chunked body is still arriving (RFC 9112, section 7.1)."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytearray = field(default_factory=bytearray)
    buffer: bytearray = field(default_factory=bytearray)
    """Unparsed input, starting at a chunk-size line."""

    def feed(self, data: bytes, bytes_max: int) -> bytes | None:
        """Consume input. Once the body is complete, return whatever follows it."""
        buffer = self.buffer
        buffer += data
        while (end := buffer.find(b"\r\n", 0, CHUNK_LINE_BYTES_MAX)) >= 0:
            match = _CHUNK_SIZE.fullmatch(buffer[:end])
            if match is None:
                raise HttpStatusError(400, _BAD_CHUNK)
            size = int(match[1], 16)
            if not size:
                # Skip the trailers, which end with an empty line.
                stop = buffer.find(b"\r\n\r\n", end, end + CHUNK_LINE_BYTES_MAX)
                if stop >= 0:
                    return bytes(buffer[stop + 4 :])
                break
            if len(self.body) + size > bytes_max:
                raise HttpStatusError(413, _TOO_LARGE)
            start, stop = end + 2, end + 2 + size
            if len(buffer) < stop + 2:
                return None
            if buffer[stop : stop + 2] != b"\r\n":
                raise HttpStatusError(400, _BAD_CHUNK)
            self.body += buffer[start:stop]
            del buffer[: stop + 2]
        if len(buffer) > 2 * CHUNK_LINE_BYTES_MAX:
            raise HttpStatusError(400, _BAD_CHUNK)
        return None


def _parse_headers(lines: list[str]) -> dict[str, str]:
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or not name or name != name.strip():
            raise HttpStatusError(400, "malformed request header")
        name, value = name.lower(), value.strip()
        if name == "content-length" and headers.get(name, value) != value:
            raise HttpStatusError(400, "duplicate content-length")
        if name == "transfer-encoding" and name in headers:
            raise HttpStatusError(400, "duplicate transfer-encoding")
        headers.setdefault(name, value)
    return headers
