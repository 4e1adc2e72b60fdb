"""Responses to plain (non-gRPC) requests. See ``http1`` for HTTP/1.1."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping

import msgspec

from revstore.interfaces.transport import (
    HTTP_CLIENT_NAME,
    GiveUp,
    HttpBody,
    HttpHandler,
    HttpReply,
    HttpUpload,
    OnRoom,
)
from revstore_grpc.limits import TOKEN_CHARACTERS_MAX
from revstore_grpc.link import Link
from revstore_http2.events import UploadStarted
from revstore_http2.server import ServerConnection
from revstore_net.response_room import Claim
from revstore_net.unread_responses import STREAM_QUEUE_BYTES_FLOOR, Backlog

Request = tuple[str, str, Mapping[str, str], bytes]
"""Method, target, headers and body."""

PUMP_BYTES = 256 * 1024
"""A streamed body gives up the event loop once it has produced this much."""


class HttpContext(msgspec.Struct, frozen=True):
    """A client's connection, and the server's parts that its plain requests use."""

    link: Link
    client_name: str
    """The common name from the client's verified certificate."""
    handler: HttpHandler | None
    backlog: Backlog
    track_partial: Callable[[int], None]
    """Accounts for the bytes that the connection's partial requests hold."""


class Responder(HttpReply):
    """Passes requests to the handler and streams response bodies with backpressure."""

    def __init__(self, context: HttpContext) -> None:
        self._context = context
        self._link = context.link
        self._loop = context.link.loop
        self._body: HttpBody | None = None
        self._cancel_request: GiveUp | None = None
        """Set only while a response is awaited, as it keeps the request in memory."""
        self._is_awaiting = False
        self._claim: Claim | None = None
        self._pump_scheduled = False
        self.paused = False

    @abstractmethod
    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        """Send the handler's response."""

    @abstractmethod
    def _write_chunks(self, chunks: list[bytes], is_end: bool) -> None:
        """Send parts of a streamed body."""

    def serve(self, request: Request) -> None:
        handler = self._context.handler
        assert handler is not None
        secure = self._link.transport.get_extra_info("sslcontext") is not None
        method, target, headers, body = request
        headers = {**headers, ":peer": self._link.peer_name}
        if self._context.client_name:
            headers[HTTP_CLIENT_NAME] = self._context.client_name
        token = headers.get("authorization", "")
        if 0 < len(token) <= TOKEN_CHARACTERS_MAX:
            self._link.last_metadata = {"authorization": token}
        self._is_awaiting = True
        give_up = handler.serve(method, target, headers, body, self, secure=secure)
        if self._is_awaiting:
            self._cancel_request = give_up

    def __call__(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        self._is_awaiting = False
        self._cancel_request = None
        claim, self._claim = self._claim, None
        if claim is not None:
            size = 0 if isinstance(body, HttpBody) else len(body)
            if self._context.backlog.maybe_accept(size, claim):
                self._on_accepted()
        self._respond(status, headers, body)

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        self._claim = self._claim or Claim(self._context.backlog.room, self._link)
        return self._claim.request(size, on_room)

    def _on_accepted(self) -> None:
        """Called before a response is sent for which the backlog has room."""

    def on_writable(self) -> None:
        self.paused = False
        self._pump()

    def cancel(self) -> None:
        """Abandon the current response because the client has gone away."""
        if self._claim is not None:
            self._claim.release()
        body, self._body = self._body, None
        give_up, self._cancel_request = self._cancel_request, None
        if body is not None:
            body.close()
        elif give_up is not None:
            give_up()

    def _stream(self, body: HttpBody) -> None:
        self._body = body
        body.start(self._schedule_pump)
        self._pump()

    def _schedule_pump(self) -> None:
        # Wait for the next iteration, so that this one's chunks share a write.
        if not self._pump_scheduled:
            self._pump_scheduled = True
            self._loop.call_soon(self._resume_pump)

    def _resume_pump(self) -> None:
        self._pump_scheduled = False
        self._pump()

    def _pump(self) -> None:
        body = self._body
        if body is None or self.paused:
            return
        chunks: list[bytes] = []
        size = 0
        while chunk := body.take():
            chunks.append(chunk)
            size += len(chunk)
            if size >= PUMP_BYTES:
                self._schedule_pump()
                break
        is_end = chunk is None
        if is_end:
            self._body = None
        if chunks or is_end:
            self._write_chunks(chunks, is_end)


class Http2Upload(HttpUpload):
    """A body that stays in its HTTP/2 stream, where it counts as a partial request."""

    def __init__(
        self, context: HttpContext, connection: ServerConnection, event: UploadStarted
    ) -> None:
        self._context = context
        self._connection = connection
        self._id = event.stream_id
        self.buffer = event.buffer
        self.is_complete = False
        self.wake: Callable[[], None] | None = None

    def start(self, wake: Callable[[], None]) -> None:
        self.wake = wake

    def take(self, count: int) -> bytes:
        taken = self._connection.take_body(self._id, self.buffer, count)
        if not self._context.link.closing:
            self._context.track_partial(self._connection.buffered_bytes)
        return taken


class Http2Response(Responder):
    """An HTTP/2 response. It stays in its connection's ``responses`` until it completes."""

    upload: Http2Upload | None = None

    def __init__(
        self,
        context: HttpContext,
        connection: ServerConnection,
        responses: dict[int, Http2Response],
        stream_id: int,
    ) -> None:
        super().__init__(context)
        self._connection = connection
        self._responses = responses
        self._id = stream_id
        responses[stream_id] = self

    def serve_upload(self, event: UploadStarted) -> None:
        self.upload = Http2Upload(self._context, self._connection, event)
        request = event.request
        self.serve((request.method, request.path, request.headers, b""))

    def on_upload(self, is_complete: bool) -> None:
        assert self.upload is not None
        self.upload.is_complete = is_complete
        if self.upload.wake is not None:
            self.upload.wake()

    def cancel(self) -> None:
        if self._maybe_end():
            super().cancel()

    def _maybe_end(self) -> bool:
        """Stop receiving events. Return False if the response had already ended."""
        if self.upload is not None:
            self.upload.wake = None  # Break the reference cycle with its reader.
        return self._responses.pop(self._id, None) is not None

    def _on_accepted(self) -> None:
        self._connection.exempt(self._id)

    def _respond(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        link = self._link
        if not isinstance(body, HttpBody):
            if self._maybe_end():
                self._connection.respond(self._id, status, headers.items(), body)
                link.on_backlog(self._connection.queued_bytes)
        elif self._id in self._responses:
            self._connection.respond(self._id, status, headers.items(), None)
            self._stream(body)
        else:
            body.close()
        link.schedule_flush()

    def _write_chunks(self, chunks: list[bytes], is_end: bool) -> None:
        link = self._link
        for chunk in chunks:
            queued = self._connection.send_body(self._id, chunk)
            self.paused = queued >= STREAM_QUEUE_BYTES_FLOOR
            if queued < 0:
                self.cancel()
                break
        if is_end and self._maybe_end():
            self._connection.end_body(self._id)
        link.schedule_flush()
