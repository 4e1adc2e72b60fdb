"""The client side of a connection.

Apart from the timeout, a method's header block is the same on every call, so it is
cached. Blocks do not use the dynamic table and can be sent in any order.

If the server sends no gRPC status, one is derived from the HTTP status or RST_STREAM
code as described in the gRPC specification.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from revstore.errors import Unavailable
from revstore_http2 import frames
from revstore_http2.codes import (
    DEFAULT_FRAME_BYTES,
    FRAME_HEADER_BYTES,
    MESSAGE_PREFIX_BYTES,
    PREFACE,
    STREAM_ID_MAX,
    ErrorCode,
    Flag,
    FrameType,
    Setting,
    Status,
    error_name,
)
from revstore_http2.connection import Connection
from revstore_http2.errors import CallError, StreamError, protocol_error
from revstore_http2.events import (
    CallEnded,
    CallsAllowed,
    MessageReceived,
    Pairs,
    ResponseStarted,
)
from revstore_http2.frames import HEADER
from revstore_http2.heads import ACCEPT_ENCODING
from revstore_http2.hpack import CLEAR_TABLE, TABLE_SIZE, Fields, Headers, encode_plain
from revstore_http2.limits import Limits
from revstore_http2.metadata import (
    decode_binary,
    decode_pairs,
    encode_pairs,
    encode_timeout,
    percent_decode,
)
from revstore_http2.reader import check_length
from revstore_http2.stream import NO_TRAILERS, Stream

_DATA, _HEADERS = int(FrameType.DATA), int(FrameType.HEADERS)
_END_STREAM = int(Flag.END_STREAM)
_END_STREAM_AND_HEADERS = _END_STREAM | int(Flag.END_HEADERS)

CACHED_HEADS_MAX = 256
"""Maximum number of cached header blocks."""
_HTTP_TO_STATUS = {
    400: Status.INTERNAL,
    401: Status.UNAUTHENTICATED,
    403: Status.PERMISSION_DENIED,
    404: Status.UNIMPLEMENTED,
    429: Status.UNAVAILABLE,
    502: Status.UNAVAILABLE,
    503: Status.UNAVAILABLE,
    504: Status.UNAVAILABLE,
}
_RESET_TO_STATUS: dict[int, Status] = {
    ErrorCode.REFUSED_STREAM: Status.UNAVAILABLE,
    ErrorCode.CANCEL: Status.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
}


class _ResponseHead(msgspec.Struct, frozen=True, eq=False):
    """A parsed response header block."""

    http_status: int
    """Set to 0 for trailers."""
    code: int | None
    text: str
    details: bytes
    pairs: Pairs
    compressed: bool
    error: str


class ClientConnection(Connection):
    """A client connection. Calls can start without waiting for the handshake."""

    def __init__(
        self,
        authority: str,
        limits: Limits | None = None,
        *,
        now: float,
        scheme: str = "http",
    ) -> None:
        super().__init__(limits or Limits(), now)
        self._fields = [
            (b":method", b"POST"),
            (b":scheme", scheme.encode("latin-1")),
            (b":authority", authority.encode("latin-1")),
            (b"te", b"trailers"),
            (b"content-type", b"application/grpc"),
            (b"user-agent", b"grpc-python-revstore"),
            ACCEPT_ENCODING,
        ]
        self._heads: dict[tuple[str, Pairs], bytes] = {}
        self._timeout = -1.0, b""
        """The most recent timeout and its encoded field."""
        self._size_update = b""
        """A table size update to prepend to the next header block."""
        self._next_stream = 1
        self._peer_streams_max = STREAM_ID_MAX
        self._closing = False
        """True if the server is no longer accepting new calls."""
        self._blocked = False
        """True if the shell hit the stream limit and expects ``CallsAllowed``."""
        self._sender.send_end = self._send_end
        self._sender.out.append(PREFACE)
        self._control.write_settings([(Setting.ENABLE_PUSH, 0)])

    @property
    def can_call(self) -> bool:
        """Return True if another call can be made now.

        At the stream limit, ``CallsAllowed`` is emitted once a slot frees up, unless
        the server has sent GOAWAY.
        """
        if len(self._streams.open) < self._peer_streams_max:
            return not (
                self._closing or self.closed or self._next_stream > STREAM_ID_MAX
            )
        self._blocked = True
        return False

    def call(
        self,
        path: str,
        message: bytes | None = None,
        *,
        timeout_s: float | None = None,
        pairs: Iterable[tuple[str, str | bytes]] = (),
    ) -> int:
        """Start a call; return its stream id.

        Pass ``message`` for a single-message call; otherwise use ``send`` and
        ``half_close``. The timeout is only sent to the server: the shell must enforce
        the deadline itself.

        Raises:
            Unavailable: ``can_call`` is False.
            UsageError: the metadata is invalid.
        """
        key = (path, tuple(pairs))
        block = self._heads.get(key) or self._encode_head(*key)
        if not self.can_call:
            raise Unavailable("the server is not accepting calls on this connection")
        if timeout_s is not None:
            cached_s, field = self._timeout
            if timeout_s != cached_s:
                field = encode_plain([(b"grpc-timeout", encode_timeout(timeout_s))])
                self._timeout = timeout_s, field
            block += field
        if self._size_update:
            block, self._size_update = self._size_update + block, b""
        stream_id = self._next_stream
        self._next_stream = stream_id + 2
        self._opened += 1
        credit = self.limits.stream_window_bytes
        stream = Stream(stream_id, self._sender.peer_window, credit)
        stream.active = stream.head_sent = True
        self._streams.open[stream_id] = stream
        if len(block) <= DEFAULT_FRAME_BYTES:
            header = frames.pack_header(len(block) << 8 | _HEADERS, 4, stream_id)
            self._sender.out += header, block
        else:
            limit = self._sender.peer_frame_max
            self._sender.out.append(frames.header_block(stream_id, block, False, limit))
        if message is not None:
            self._send_unary(stream, message)
        return stream_id

    def half_close(self, stream_id: int) -> None:
        """Signal that the call will send no more messages."""
        stream = self._streams.open.get(stream_id)
        if stream is not None and stream.trailers is None:
            stream.trailers = NO_TRAILERS
            if not stream.queue:
                self._send_end(stream)

    def _encode_head(self, path: str, pairs: Pairs) -> bytes:
        fields = [*self._fields, (b":path", path.encode("utf-8"))]
        fields.sort(key=lambda field: field[0][:1] != b":")
        block = encode_plain(fields + encode_pairs(pairs))
        if len(self._heads) >= CACHED_HEADS_MAX:
            self._heads.clear()
        self._heads[path, pairs] = block
        return block

    def _send_unary(self, stream: Stream, message: bytes) -> None:
        """Send a call's only message, with END_STREAM."""
        size = len(message) + MESSAGE_PREFIX_BYTES
        sender = self._sender
        if (
            size <= sender.fast_bytes_max
            and size <= sender.window
            and size <= sender.budget
        ):
            stream.send_window -= size
            sender.window -= size
            sender.budget -= size
            sender.sent_since_ping = True
            stream.trailers = NO_TRAILERS
            stream.local_closed = True
            sender.out += (
                frames.pack_message_header(
                    size << 8, 1, stream.stream_id, 0, len(message)
                ),
                message,
            )
            return
        self.send(stream.stream_id, message)
        self.half_close(stream.stream_id)

    def _send_end(self, stream: Stream) -> None:
        stream.local_closed = True
        self._sender.out.append(frames.pack_header(0, 1, stream.stream_id))

    def _read_frames(self, data: bytes, position: int) -> int:
        size = len(data)
        unpack = HEADER.unpack_from
        decode, streams = self._blocks.decode, self._streams.open
        word_max = self.limits.frame_bytes_max << 8 | 0xFF
        while size - position >= FRAME_HEADER_BYTES:
            word, flags, stream_id = unpack(data, position)
            start = position + FRAME_HEADER_BYTES
            end = start + (word >> 8)
            if end > size or word > word_max:
                check_length(word >> 8, self.limits.frame_bytes_max)
                break
            position = end
            kind = word & 0xFF
            stream = streams.get(stream_id)
            if stream is not None:
                # Fast path for typical response frames.
                if kind == _HEADERS and flags | _END_STREAM == _END_STREAM_AND_HEADERS:
                    headers = decode(data[start:end])
                    try:
                        self._handle_headers(
                            stream_id, headers, flags == _END_STREAM_AND_HEADERS
                        )
                    except StreamError as error:
                        self._on_stream_error(stream_id, error)
                    if self.closed:
                        break
                    continue
                if (
                    kind == _DATA
                    and not flags
                    and self._try_single_message(stream, data, start, end)
                ):
                    continue
            self._dispatch_frame(
                kind, flags, stream_id & STREAM_ID_MAX, data[start:end]
            )
            if self._blocks.stream_id or self.closed:
                break
        return position

    def _try_single_message(
        self, stream: Stream, data: bytes, start: int, end: int
    ) -> bool:
        """Handle a DATA frame with exactly one message; otherwise, return False."""
        size = end - start
        if (
            stream.head is None
            or stream.body
            or stream.on_hold
            or not MESSAGE_PREFIX_BYTES <= size <= stream.credit
            or size > self.limits.message_bytes_max
            or int.from_bytes(data[start : start + MESSAGE_PREFIX_BYTES], "big")
            != size - MESSAGE_PREFIX_BYTES
        ):
            return False
        self._receiver.received += size
        stream.credit -= size
        message = data[start + MESSAGE_PREFIX_BYTES : end]
        self.pending.append(MessageReceived(stream.stream_id, message))
        if stream.credit <= self.limits.stream_window_bytes >> 1:
            self._receiver.replenish(stream)
        return True

    def _handle_headers(
        self, stream_id: int, headers: Headers | None, end: bool
    ) -> None:
        stream = self._streams.open.get(stream_id)
        if stream is None:
            self._handle_late_frame(stream_id, "HEADERS")
            return
        if headers is None:
            error = CallError("header list is too large", Status.RESOURCE_EXHAUSTED)
            self._fail_call(stream, error)
            return
        if headers.memo is None:
            headers.memo = _parse_response(headers.pairs())
        response: _ResponseHead = headers.memo
        initial_head: _ResponseHead | None = stream.head
        if response.error or (initial_head is not None) == bool(response.http_status):
            reason = response.error or "headers and trailers are out of order"
            raise StreamError(f"malformed response: {reason} (8.1.1)")
        if 100 <= response.http_status < 200 and not end:
            return
        if end:
            self._finish_call(stream, response)
        elif initial_head is not None:
            raise StreamError("trailers without END_STREAM (8.1)")
        elif response.http_status != 200:
            self._fail_call(stream, _http_status_error(response.http_status))
        else:
            stream.head = response
            stream.compressed = response.compressed
            self.pending.append(ResponseStarted(stream_id, response.pairs))

    def _finish_call(self, stream: Stream, response: _ResponseHead) -> None:
        if stream.body:
            self._fail_call(stream, CallError("unexpected EOF"))
            return
        while stream.held:
            message = stream.held.popleft()
            self.pending.append(MessageReceived(stream.stream_id, message))
        if response.code is not None:
            code, text = response.code, response.text
        elif response.http_status not in (0, 200):
            error = _http_status_error(response.http_status)
            code, text = error.code, error.message
        else:
            code, text = Status.UNKNOWN, "the server sent no grpc-status"
        self.pending.append(
            CallEnded(stream.stream_id, code, text, response.details, response.pairs)
        )
        if not stream.local_closed:
            self._streams.write_reset(stream.stream_id, ErrorCode.CANCEL)
        self._streams.remove(stream.stream_id)

    def _handle_data(self, stream: Stream, data: bytes, end: bool) -> None:
        if stream.head is None:
            raise StreamError("DATA before HEADERS (8.1)")
        super()._handle_data(stream, data, end)

    def _on_end_stream(self, stream: Stream) -> None:
        raise CallError("the server closed the stream without trailers")

    def _fail_call(self, stream: Stream, error: CallError) -> None:
        self._streams.write_reset(stream.stream_id, ErrorCode.CANCEL)
        self._emit_end(stream.stream_id, error.code, error.message)
        self._streams.remove(stream.stream_id)

    def _emit_end(
        self, stream_id: int, code: int, text: str, unprocessed: bool = False
    ) -> None:
        self.pending.append(
            CallEnded(stream_id, int(code), text, unprocessed=unprocessed)
        )

    def _report_reset(self, stream_id: int, code: int) -> None:
        status = _RESET_TO_STATUS.get(code, Status.INTERNAL)
        text = f"stream reset by server ({error_name(code)})"
        self._emit_end(stream_id, status, text, code == ErrorCode.REFUSED_STREAM)

    def _report_abort(
        self, stream_id: int, code: int, status: int, reason: str
    ) -> None:
        self._emit_end(stream_id, status, reason)

    def going_away(self, last_stream_id: int, code: int, reason: str) -> None:
        """Fail the calls that the server will not process (6.8)."""
        self._closing = True
        unprocessed = [
            stream_id for stream_id in self._streams.open if stream_id > last_stream_id
        ]
        text = f"the server is going away ({error_name(code)}) {reason}".rstrip()
        for stream_id in unprocessed:
            self._emit_end(stream_id, Status.UNAVAILABLE, text, unprocessed=True)
            self._streams.remove(stream_id)
        self._on_stream_closed()

    def _on_stream_closed(self) -> None:
        if self._closing and not self._streams.open:
            self._drop_all()
        elif self._blocked and len(self._streams.open) < self._peer_streams_max:
            self._blocked = False
            self.pending.append(CallsAllowed())

    def _is_idle(self, stream_id: int) -> bool:
        return stream_id >= self._next_stream or not stream_id & 1

    def setting_changed(self, key: int, value: int) -> None:
        if key == Setting.MAX_CONCURRENT_STREAMS:
            self._peer_streams_max = value
            if self._blocked:
                self._on_stream_closed()
        elif key == Setting.ENABLE_PUSH and value:
            raise protocol_error("a server may not enable push (6.5.2)")
        elif key == Setting.HEADER_TABLE_SIZE and value < TABLE_SIZE:
            # We never use the table, but must still acknowledge its new size.
            self._size_update = CLEAR_TABLE


def _http_status_error(status: int) -> CallError:
    text = f"unexpected HTTP status code received from server: {status}"
    return CallError(text, _HTTP_TO_STATUS.get(status, Status.UNKNOWN))


def _parse_response(fields: Fields) -> _ResponseHead:
    """Parse response headers or trailers."""
    values: dict[bytes, bytes] = {}
    error = ""
    for name, value in fields:
        if name[:1] == b":" and (name != b":status" or values):
            error = f"the pseudo-header {name!r} is not allowed here"
        values.setdefault(name, value)
    status = values.get(b":status", b"0")
    if not (status.isdigit() and len(status) <= 3):
        error, status = ":status is not a number", b"0"
    code = values.get(b"grpc-status")
    pairs: Pairs = ()
    details = b""
    try:
        details = decode_binary(values.get(b"grpc-status-details-bin", b""))
        pairs = decode_pairs(fields)
    except ValueError as exc:
        error = error or str(exc)
    encoding = values.get(b"grpc-encoding", b"identity")
    if encoding not in (b"identity", b"gzip"):
        error = f"unsupported grpc-encoding {encoding!r}"
    grpc_status = None
    if code is not None:
        # An invalid status counts as UNKNOWN.
        grpc_status = int(code) if code.isdigit() and len(code) < 10 else Status.UNKNOWN
    return _ResponseHead(
        http_status=int(status),
        code=grpc_status,
        text=percent_decode(values.get(b"grpc-message", b"")),
        details=details,
        pairs=pairs,
        compressed=encoding == b"gzip",
        error=error,
    )
