"""The server side of a connection.

Nearly all calls consist of one message in one frame. They take a fast path that
allocates one event and no ``Stream`` object. All other calls take the slow path, which
produces the same events.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from msgspec.structs import replace

from revstore_http2 import frames
from revstore_http2.codes import (
    FRAME_HEADER_BYTES,
    MESSAGE_PREFIX_BYTES,
    PREFACE,
    STREAM_ID_MAX,
    WINDOW_MAX,
    ErrorCode,
    Flag,
    FrameType,
    Setting,
    Status,
)
from revstore_http2.connection import Connection
from revstore_http2.control import DRAIN_PING
from revstore_http2.errors import (
    CallError,
    FatalError,
    HeaderListTooLargeError,
    StreamError,
    protocol_error,
)
from revstore_http2.events import (
    Cancelled,
    Drained,
    Event,
    HalfClosed,
    HttpRequest,
    OtherProtocol,
    Request,
    Route,
    StreamStarted,
    UploadContinued,
    UploadStarted,
)
from revstore_http2.heads import ParsedHead, Rejection, parse_head
from revstore_http2.hpack import Headers
from revstore_http2.limits import Limits
from revstore_http2.metadata import decode_timeout
from revstore_http2.reader import check_length
from revstore_http2.responses import UNARY, Responder
from revstore_http2.stream import Stream

_unpack_header = frames.HEADER.unpack_from
_unpack_prefix = frames.PREFIX.unpack_from
_DATA, _HEADERS = int(FrameType.DATA), int(FrameType.HEADERS)
_RST_STREAM, _WINDOW_UPDATE = int(FrameType.RST_STREAM), int(FrameType.WINDOW_UPDATE)
_END_STREAM, _END_HEADERS = int(Flag.END_STREAM), int(Flag.END_HEADERS)
_CANCELLED = int(Status.CANCELLED)
_HEAD_TOO_LARGE = Rejection(431, Status.RESOURCE_EXHAUSTED, "header list is too large")
_SMALL_REQUEST_BYTES = 64 * 1024
_TOO_MANY_LARGE = (
    "revstore: too many large requests at once; send fewer, or retry later"
)


class ServerConnection(Connection):
    """The server side of an accepted connection.

    ``route`` is called with the path once per distinct header block, and must not
    raise. The initial SETTINGS frame is queued immediately.
    """

    def __init__(
        self,
        route: Callable[[str], Route],
        limits: Limits | None = None,
        *,
        now: float,
    ) -> None:
        super().__init__(limits or Limits(), now)
        responder = Responder(self._sender, self._streams)
        self._responder = responder  # Used by unary_kernel.
        # Bind these directly to avoid a wrapper call on every request.
        self.reply = responder.reply
        self.reply_all = responder.reply_all
        self.send_head = responder.send_head
        self.finish = responder.finish
        self.fail = responder.fail
        self.respond = responder.respond
        self.send_body = responder.send_body
        self.end_body = responder.end_body
        self._route = route
        self._streams_max = self.limits.streams_max  # Used by unary_kernel.
        """Maximum number of open streams; 0 once we stop accepting new streams."""
        self._drain_deadline = inf
        """When to send the final GOAWAY if the drain ping is not acknowledged."""
        self._preface_seen = False
        # Used by unary_kernel.
        self._awaiting_body: dict[int, tuple[ParsedHead, float | None]] = {}
        """Unary calls whose headers have arrived but whose message has not."""
        limits = self.limits
        settings: list[tuple[int, int]] = []
        if limits.advertise_streams_max:
            settings.append((Setting.MAX_CONCURRENT_STREAMS, limits.streams_max))
        self._control.write_settings(settings)

    def send(self, stream_id: int, message: bytes) -> int:
        stream = self._streams.open.get(stream_id)
        head = self._responder.head_block
        kernel = UNARY.code
        if kernel is not None:
            reason = kernel.write_messages(self._sender, stream, (message,), head)
            if reason is None:
                return 0
        return super().send(stream_id, message)

    def send_all(self, stream_id: int, messages: Sequence[bytes]) -> int:
        stream = self._streams.open.get(stream_id)
        kernel = UNARY.code
        if kernel is not None and stream is not None and stream.head_sent:
            reason = kernel.write_messages(self._sender, stream, messages, b"")
            if reason is None:
                return 0
        return super().send_all(stream_id, messages)

    def exempt(self, stream_id: int) -> None:
        """Exempt a call's only response from ``queued_bytes_max``, before it is sent.

        The shell has made room for it, so it must not get any stream reset.
        """
        stream = self._streams.find(stream_id)
        if stream is not None and not stream.head_sent:
            stream.is_exempt = True

    def exempt_reply(self, stream_id: int, length: int) -> None:
        """Like ``exempt``, before ``reply`` with a message of this length.

        An exempt response needs a ``Stream``, and so cannot take the fast path. One
        that can leave at once is never queued, so it only uses up the output's budget.
        """
        sender = self._sender
        size = length + MESSAGE_PREFIX_BYTES
        size_max = min(sender.fast_bytes_max, sender.window, sender.budget)
        if size <= size_max and self._streams.open.get(stream_id) is None:
            sender.budget -= size
        else:
            self.exempt(stream_id)

    def take_body(self, stream_id: int, buffer: bytearray, count: int) -> bytes:
        """Remove and return the first bytes of an upload's buffer."""
        taken = bytes(buffer[:count])
        del buffer[:count]
        if (stream := self._streams.open.get(stream_id)) is not None:
            self._receiver.update_buffered(stream)
        return taken

    def shed_requests(self, bytes_max: int) -> list[Event]:
        """Fail unfinished requests, newest first, until ``buffered_bytes`` fits.

        Withholding credit instead could deadlock, since every message may be waiting
        for another one's frames.
        """
        unfinished = [
            stream
            for stream in reversed(self._streams.open.values())
            if stream is not None and stream.buffered_bytes and not stream.remote_closed
        ]
        # A small request may just have been split by a read, so these go last.
        unfinished.sort(
            key=lambda s: max(s.message_bytes, s.buffered_bytes) < _SMALL_REQUEST_BYTES
        )
        for stream in unfinished:
            if self.buffered_bytes <= bytes_max:
                break
            if stream.head.plain is None:
                self._fail_call(
                    stream, CallError(_TOO_MANY_LARGE, Status.RESOURCE_EXHAUSTED)
                )
            else:
                self._refuse_body(stream, 429, f"{_TOO_MANY_LARGE}\n".encode())
            # The response may have to wait for credit.
            self._receiver.discard(stream)
        return self.take_pending()

    def drain(self, now: float) -> None:
        """Shut down gracefully, using two GOAWAYs so that no in-flight call is lost.

        After the last call finishes, ``closed`` is set and ``Drained`` is emitted.
        """
        if self.closed or self._responder.draining:
            return
        self._responder.draining = True
        self._drain_deadline = now + self.limits.drain_timeout_s
        self._write_goaway(STREAM_ID_MAX, ErrorCode.NO_ERROR, "")
        self._sender.out.append(frames.ping(DRAIN_PING, ack=False))
        self._responder.update_fast_path()

    def tick(self, now: float) -> list[Event]:
        events = super().tick(now)
        if now >= self._drain_deadline:
            self.finish_drain()
        return events + self.take_pending()

    def next_tick(self) -> float:
        return min(super().next_tick(), self._drain_deadline)

    def _read_preface(self, data: bytes) -> int:
        if self._preface_seen:
            return 0
        if not data.startswith(PREFACE):
            if PREFACE.startswith(data):
                return -1
            self._drop_all()
            self._sender.out.clear()
            self.pending.append(OtherProtocol(data))
            return len(data)
        self._preface_seen = True
        return len(PREFACE)

    def _read_frames(self, data: bytes, position: int) -> int:
        """Handle the whole frames from ``position`` on; return where they end.

        Kernel: ``unary_kernel.read_calls`` (tests/system/kernels/compare_unary.py).
        """
        size = len(data)
        frame_max = self.limits.frame_bytes_max
        waiting = self._awaiting_body
        kernel = UNARY.code
        while (start := position + FRAME_HEADER_BYTES) <= size:
            length_and_kind, flags, stream_id = _unpack_header(data, position)
            length = length_and_kind >> 8
            kind = length_and_kind & 0xFF
            end = start + length
            if end > size or length > frame_max:
                check_length(length, frame_max)
                break
            stream_id &= STREAM_ID_MAX  # The top bit is reserved (4.1).
            # DATA, HEADERS and RST_STREAM are among the lowest frame types.
            if kernel is not None and (kind <= _RST_STREAM or stream_id in waiting):
                reached = kernel.read_calls(self, data, position)
                if reached > position:
                    position = reached
                    continue
                if kind == _HEADERS or stream_id in waiting:  # Once per call.
                    UNARY.decline("headers" if kind == _HEADERS else "body")
            position = end
            if stream_id in waiting:
                if self._read_call_body(kind, flags, stream_id, data, start, end):
                    continue
            elif kind == _HEADERS and self._read_call_head(
                flags, stream_id, data[start:end]
            ):
                continue
            self._dispatch_frame(kind, flags, stream_id, data[start:end])
            if self._blocks.stream_id:
                break  # Only CONTINUATION may follow an unfinished header block (6.10).
        return position

    def _read_call_head(self, flags: int, stream_id: int, block: bytes) -> bool:
        """Handle a new call's whole header block; return False for any other HEADERS.

        Kernel: ``unary_kernel.Calls.on_headers``
        (tests/system/kernels/compare_unary.py).
        """
        # A client's stream ids are odd, and ascend (5.1.1).
        if flags != _END_HEADERS or stream_id <= self._last_stream or not stream_id & 1:
            return False
        decoder = self._blocks.decoder
        try:
            headers = decoder.decode(block)
        except HeaderListTooLargeError:
            self._open(stream_id, None, False)
            return True
        parsed = headers.memo or self._parse_head(headers)
        timeout = None if decoder.timeout is None else decode_timeout(decoder.timeout)
        if (
            parsed.head is None
            or (timeout is not None and timeout <= 0)
            or len(self._streams.open) + len(self._awaiting_body) >= self._streams_max
        ):
            # Decoding may have changed the HPACK table, so it must not be repeated.
            self._open(stream_id, parsed, False)
            return True
        self._last_stream = stream_id
        self._opened += 1
        if parsed.fast:
            self._awaiting_body[stream_id] = parsed, timeout
        else:
            self._start(stream_id, parsed, timeout)
        return True

    def _read_call_body(
        self, kind: int, flags: int, stream_id: int, data: bytes, start: int, end: int
    ) -> bool:
        """Handle a frame of a call that awaits its message, in ``data[start:end]``.

        Returns False if the frame needs the slow path; the call then has a ``Stream``.

        Kernel: ``unary_kernel.Calls.on_data`` (tests/system/kernels/compare_unary.py).
        """
        if kind == _WINDOW_UPDATE and self._keep_credit(stream_id, data[start:end]):
            return True
        parsed, timeout = self._awaiting_body.pop(stream_id)
        length = end - start
        message_bytes = length - MESSAGE_PREFIX_BYTES
        is_whole_message = (
            kind == _DATA
            and flags == _END_STREAM
            and 0 <= message_bytes <= self.limits.message_bytes_max
            and _unpack_prefix(data, start) == (0, message_bytes)  # Not compressed.
            and parsed.content_length in (None, length)
        )
        if not is_whole_message:
            self._start(stream_id, parsed, timeout)
            return False
        self._receiver.received += length
        self._streams.open[stream_id] = None  # Open, but without a ``Stream``.
        message = data[end - message_bytes : end]
        self.pending.append(Request(stream_id, parsed.head, timeout, message))
        return True

    # Used by unary_kernel.
    def _keep_credit(self, stream_id: int, payload: bytes) -> bool:
        """Remember a valid WINDOW_UPDATE if it is the first before a call's message."""
        credits = self._streams.credits
        increment = int.from_bytes(payload)
        room = WINDOW_MAX - self._sender.peer_window
        if len(payload) != 4 or not 0 < increment <= room or stream_id in credits:
            return False
        credits[stream_id] = increment
        return True

    # Used by unary_kernel.
    def _parse_head(self, headers: Headers) -> ParsedHead:
        parsed = parse_head(headers.pairs(), self._route, self.limits.plain_http)
        headers.memo = parsed
        return parsed

    def _handle_headers(
        self, stream_id: int, headers: Headers | None, end: bool
    ) -> None:
        if not stream_id & 1:
            raise protocol_error("client stream ids must be odd (5.1.1)")
        if stream_id > self._last_stream:
            parsed = None
            if headers is not None:
                parsed = headers.memo or self._parse_head(headers)
            self._open(stream_id, parsed, end)
            return
        stream = self._streams.open.get(stream_id)
        if stream is None or stream.remote_closed:
            if stream_id in self._streams.open:
                reason = "HEADERS after END_STREAM (5.1)"
                raise StreamError(reason, ErrorCode.STREAM_CLOSED)
            if not self._is_ignored(stream_id):
                reason = "HEADERS on a closed stream (5.1, 5.1.1)"
                raise FatalError(ErrorCode.STREAM_CLOSED, reason)
            return
        if not end:
            raise StreamError("trailers without END_STREAM (8.1)")
        if headers is not None and any(f.name[:1] == b":" for f in headers.fields):
            raise StreamError("pseudo-header in trailers (8.1)")
        self._handle_data(stream, b"", True)

    def _open(self, stream_id: int, parsed: ParsedHead | None, end: bool) -> None:
        """Open a stream on the slow path."""
        self._last_stream = stream_id
        if not self._streams_max:
            return
        self._opened += 1
        try:
            if parsed is None:
                self._responder.reject(stream_id, _HEAD_TOO_LARGE, end)
                return
            if parsed.error:
                raise StreamError(f"malformed request: {parsed.error} (8.1.1)")
            if self.open_streams >= self._streams_max:
                reason = f"more than {self._streams_max} concurrent streams (5.1.2)"
                raise StreamError(reason, ErrorCode.REFUSED_STREAM)
            if parsed.rejection is not None:
                self._responder.reject(stream_id, parsed.rejection, end)
                return
            raw_timeout = self._blocks.decoder.timeout
            timeout = None if raw_timeout is None else decode_timeout(raw_timeout)
            if timeout is not None and timeout <= 0 and parsed.head is not None:
                self._responder.reject(
                    stream_id, _timeout_rejection(timeout, raw_timeout), end
                )
                return
            stream = self._start(stream_id, parsed, timeout)
            if end:
                self._handle_data(stream, b"", True)
        except StreamError as error:
            self._on_stream_error(stream_id, error)

    # Used by unary_kernel.
    def _start(
        self, stream_id: int, parsed: ParsedHead, timeout: float | None
    ) -> Stream:
        """Create a call's ``Stream``, and report it if it is a streaming call."""
        credit = self.limits.stream_window_bytes
        window = self._streams.take_window(stream_id)
        stream = Stream(stream_id, window, credit, parsed, timeout)
        stream.content_remaining = parsed.content_length
        self._streams.open[stream_id] = stream
        head = parsed.head
        if head is not None:
            stream.single = head.route.single
            stream.compressed = head.compressed
            if not stream.single:
                stream.active = True
                self.pending.append(StreamStarted(stream_id, head, timeout))
        return stream

    def _handle_data(self, stream: Stream, data: bytes, end: bool) -> None:
        if stream.trailers is not None:
            # The shell has finished the call, but its trailers are still queued.
            stream.remote_closed |= end
            return
        parsed: ParsedHead = stream.head
        if parsed.plain is None:
            super()._handle_data(stream, data, end)
        else:
            self._handle_body(stream, parsed.plain, data, end)

    def _handle_body(
        self, stream: Stream, template: HttpRequest, data: bytes, end: bool
    ) -> None:
        """Handle a part of a non-gRPC request's body."""
        stream.body += data
        self._receiver.update_buffered(stream)
        if len(stream.body) > self.limits.body_bytes_max:
            self._refuse_body(stream, 413, b"")
            return
        stream.remote_closed = end
        self._receiver.replenish(stream)
        stream_id = stream.stream_id
        if stream.active:
            self.pending.append(UploadContinued(stream_id, end))
        elif end:
            stream.active = True
            body = bytes(stream.body)
            self.pending.append(replace(template, stream_id=stream_id, body=body))
        elif stream.content_remaining is None and self._takes_upload(template):
            stream.active = True
            self.pending.append(UploadStarted(stream_id, template, stream.body))

    def _takes_upload(self, request: HttpRequest) -> bool:
        return request.path.partition("?")[0] in self.limits.upload_paths

    def _refuse_body(self, stream: Stream, status: int, text: bytes) -> None:
        if stream.active:
            # The shell may have begun its response to this upload.
            self._streams.abort(stream, "too much of the request is unread")
        else:
            self.respond(stream.stream_id, status, body=text)

    def _on_end_stream(self, stream: Stream) -> None:
        if not stream.single:
            if not stream.on_hold:
                self.pending.append(HalfClosed(stream.stream_id))
            return
        message = stream.message
        if message is None:
            raise CallError("no message in a single-message call")
        stream.message = None
        stream.active = True
        parsed: ParsedHead = stream.head
        stream_id = stream.stream_id
        if stream.send_window == self._sender.peer_window:
            # The state is no longer needed, so the response can take the fast path.
            self._streams.open[stream_id] = None
        self.pending.append(Request(stream_id, parsed.head, stream.timeout_s, message))

    def _fail_call(self, stream: Stream, error: CallError) -> None:
        stream_id = stream.stream_id
        if stream.active:
            self.pending.append(Cancelled(stream_id, ErrorCode.CANCEL, error.message))
        self.fail(stream_id, error.code, error.message)

    def _report_reset(self, stream_id: int, code: int) -> None:
        self._report_abort(stream_id, code, _CANCELLED, "stream reset by client")

    def _report_abort(
        self, stream_id: int, code: int, status: int, reason: str
    ) -> None:
        stream = self._streams.open[stream_id]
        if stream is None or stream.active:
            self.pending.append(Cancelled(stream_id, code, reason))

    def _send_head(self, stream: Stream) -> None:
        self._responder.write_head(stream)

    @property
    def open_streams(self) -> int:
        return len(self._streams.open) + len(self._awaiting_body)

    def _is_idle(self, stream_id: int) -> bool:
        return stream_id > self._last_stream or not stream_id & 1

    def setting_changed(self, key: int, value: int) -> None:
        if key == Setting.HEADER_TABLE_SIZE:
            self._responder.set_table_size(value)

    def check_ping(self, follows_data: bool) -> None:
        self._rates.count_ping(not self.open_streams, follows_data)

    def finish_drain(self) -> None:
        """Send the final GOAWAY, after which new calls are ignored."""
        if self._drain_deadline == inf:
            return
        self._drain_deadline = inf
        self._streams_max = 0
        self._accepted_id_max = self._last_stream
        self._write_goaway(self._last_stream, ErrorCode.NO_ERROR, "")
        self._on_stream_closed()

    def _on_stream_closed(self) -> None:
        if (
            self._responder.draining
            and self._drain_deadline == inf
            and not self.open_streams
        ):
            self.pending.append(Drained())
            self._drop_all()

    def _drop_all(self) -> None:
        self._awaiting_body.clear()
        self._drain_deadline = inf
        super()._drop_all()


def _timeout_rejection(timeout: float, value: bytes | None) -> Rejection:
    """Return the response to a call whose deadline has passed or is malformed.

    Some clients retry a call after its deadline. Rejecting the retry ensures that the
    call does not run twice.
    """
    if timeout == 0:
        return Rejection(200, Status.DEADLINE_EXCEEDED, "context deadline exceeded")
    decoded = (value or b"").decode("latin-1")
    return Rejection(400, Status.INTERNAL, f"malformed grpc-timeout: {decoded!r}")
