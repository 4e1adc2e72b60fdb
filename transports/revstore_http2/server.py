"""The server side of a connection.

Invariants:

1. Fast path: a call with one message that arrives complete, as nearly all do, costs one
   event and no ``Stream`` object. ``_streams`` contains None for it until its response
   has to wait. A call that has headers but no message yet is in ``_awaiting_body``.
   ``_take_frames`` is one long function for speed.
2. All other calls take the slow path, which causes the same events.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from revstore_http2 import frames
from revstore_http2.answers import Answers, Trailers
from revstore_http2.codes import (
    FRAME_HEADER_BYTES,
    MESSAGE_PREFIX_BYTES,
    PREFACE,
    STREAM_ID_MAX,
    ErrorCode,
    Flag,
    FrameType,
    Setting,
    Status,
)
from revstore_http2.connection import Connection
from revstore_http2.control import DRAIN_PING
from revstore_http2.events import (
    Cancelled,
    Drained,
    HalfClosed,
    HttpRequest,
    OtherProtocol,
    Request,
    Route,
    StreamStarted,
)
from revstore_http2.faults import CallFault, ConnectionFault, StreamFault
from revstore_http2.frame_reader import check_length
from revstore_http2.frames import HEADER, MESSAGE_HEADER
from revstore_http2.guards import PingPolicy
from revstore_http2.heads import KnownHead, Refusal, read_head
from revstore_http2.hpack import HeaderListTooLargeError, Headers
from revstore_http2.limits import Limits
from revstore_http2.metadata import timeout_seconds
from revstore_http2.responses import HEAD_TOO_LARGE
from revstore_http2.stream import Stream

_MESSAGE_DATA_BYTES = FRAME_HEADER_BYTES + MESSAGE_PREFIX_BYTES
_DATA, _HEADERS = int(FrameType.DATA), int(FrameType.HEADERS)
_END_STREAM, _END_HEADERS = int(Flag.END_STREAM), int(Flag.END_HEADERS)


class ServerConnection(Connection):
    """The server side of an accepted connection.

    ``route`` is called once per distinct header block with its path, and must not
    raise. The settings are in the output from the start.
    """

    def __init__(
        self,
        route: Callable[[str], Route],
        limits: Limits | None = None,
        *,
        now: float,
    ) -> None:
        super().__init__(limits or Limits(), now)
        answers = self._answers = Answers(self.limits, self._sender, self._streams)
        # ``reply`` is called for nearly every request, so it is not wrapped in a
        # method.
        self.reply = answers.reply
        self.send_head = answers.send_head
        self.finish = answers.finish
        self.fail = answers.fail
        self.respond = answers.respond
        self.send_body = answers.send_body
        self.end_body = answers.end_body
        self._route = route
        self._pings = PingPolicy(self.limits)
        self._streams_max = self.limits.streams_max
        """Maximum number of open streams; 0 when no new ones are accepted."""
        self._drain_deadline: float | None = None
        """Deadline for starting new calls; None unless draining has begun."""
        self._preface_seen = False
        self._awaiting_body: dict[int, tuple[KnownHead, float | None]] = {}
        """Unary calls whose headers have arrived but whose message has not."""
        limits = self.limits
        self._word_max = limits.frame_bytes_max << 8 | 0xFF
        """Length and type of the largest frame that is accepted."""
        self._quick_word_max = (
            min(limits.frame_bytes_max, limits.message_bytes_max + 5) << 8
        )
        """The same for DATA with a complete message."""
        settings: list[tuple[int, int]] = []
        if limits.tell_streams_max:
            settings.append((Setting.MAX_CONCURRENT_STREAMS, limits.streams_max))
        self._control.write_first(settings)

    # Called by the shell.

    def drain(self, now: float) -> None:
        """Accept no new calls, in two steps, so that no in-flight call is lost.

        When all running calls have ended, ``over`` is True and ``Drained`` is returned.
        """
        if self.over or self._answers.draining:
            return
        self._answers.draining = True
        self._drain_deadline = now + self.limits.drain_timeout_s
        self._write_goaway(STREAM_ID_MAX, ErrorCode.NO_ERROR, "")
        self._sender.out.append(frames.ping(DRAIN_PING, ack=False))
        self._answers.set_quick()

    # Input.

    def _begin(self, data: bytes, position: int) -> int:
        if self._preface_seen:
            return position
        if not data.startswith(PREFACE):
            if PREFACE.startswith(data):
                return -1
            self._drop_all()
            self._sender.out.clear()
            self.pending.append(OtherProtocol(data))
            return len(data)
        self._preface_seen = True
        return position + len(PREFACE)

    def _take_frames(self, data: bytes, position: int) -> int:
        size = len(data)
        unpack, unpack_message = HEADER.unpack_from, MESSAGE_HEADER.unpack_from
        decoder, pending = self._blocks.decoder, self.pending
        decode, streams, fresh = decoder.decode, self._streams.open, self._awaiting_body
        word_max, quick_max = self._word_max, self._quick_word_max
        received = 0
        while size - position >= FRAME_HEADER_BYTES:
            word, flags, stream_id = unpack(data, position)
            start = position + FRAME_HEADER_BYTES
            position = start + (word >> 8)
            if position > size or word > word_max:
                check_length(word >> 8, self.limits.frame_bytes_max)
                position = start - FRAME_HEADER_BYTES
                break
            kind = word & 0xFF
            if (
                kind == _HEADERS
                and flags == _END_HEADERS
                and self._last_stream < stream_id <= STREAM_ID_MAX
                and stream_id & 1
            ):
                try:
                    headers = decode(data[start:position])
                except HeaderListTooLargeError:
                    self._open(stream_id, None, False)
                    continue
                known = headers.memo or self._parse_head(headers)
                apart = decoder.apart
                timeout = None if apart is None else timeout_seconds(apart)
                if (
                    not known.quick
                    or (timeout is not None and timeout <= 0)
                    or len(streams) + len(fresh) >= self._streams_max
                ):
                    self._open(stream_id, known, False)
                    continue
                self._last_stream = stream_id
                self._opened += 1
                if size - position >= _MESSAGE_DATA_BYTES:
                    word, flags, other, compressed, length = unpack_message(
                        data, position
                    )
                    body = position + _MESSAGE_DATA_BYTES
                    end = body + length
                    if (
                        other == stream_id
                        and flags == _END_STREAM
                        and not compressed
                        and word == length + MESSAGE_PREFIX_BYTES << 8 <= quick_max
                        and end <= size
                    ):
                        position = end
                        received += length + MESSAGE_PREFIX_BYTES
                        streams[stream_id] = None
                        pending.append(
                            Request(stream_id, known.call, timeout, data[body:end])
                        )
                        continue
                fresh[stream_id] = known, timeout
                continue
            stream_id &= STREAM_ID_MAX
            if stream_id not in fresh or not self._take_unary_body(
                stream_id, kind, flags, data, start, position
            ):
                self._take_frame(kind, flags, stream_id, data[start:position])
                if self._blocks.stream_id:
                    break
        self._receiver.received += received
        return position

    def _take_unary_body(
        self, stream_id: int, kind: int, flags: int, data: bytes, start: int, end: int
    ) -> bool:
        """Handle a frame for ``_awaiting_body``; return True if it completes a call.

        If the frame is not the complete message, the call gets a ``Stream`` object.
        """
        known, timeout = self._awaiting_body.pop(stream_id)
        size = end - start
        if (
            kind == _DATA
            and flags == _END_STREAM
            and size <= self._quick_word_max >> 8
            and int.from_bytes(data[start : start + MESSAGE_PREFIX_BYTES], "big")
            == size - MESSAGE_PREFIX_BYTES
        ):
            self._receiver.received += size
            self._streams.open[stream_id] = None
            message = data[start + MESSAGE_PREFIX_BYTES : end]
            self.pending.append(Request(stream_id, known.call, timeout, message))
            return True
        self._start(stream_id, known, timeout)
        return False

    def _parse_head(self, headers: Headers) -> KnownHead:
        known = read_head(headers.fields, self._route, self.limits.plain_http)
        headers.memo = known
        return known

    def _take_headers(self, stream_id: int, headers: Headers | None, end: bool) -> None:
        if not stream_id & 1:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "client stream ids must be odd (5.1.1)"
            )
        if stream_id > self._last_stream:
            known = None
            if headers is not None:
                known = headers.memo or self._parse_head(headers)
            self._open(stream_id, known, end)
            return
        stream = self._streams.open.get(stream_id)
        if stream is None or stream.ended_there:
            if stream_id in self._streams.open:
                reason = "HEADERS on a stream that has ended (5.1)"
                raise StreamFault(stream_id, ErrorCode.STREAM_CLOSED, reason)
            if not self._is_ignored(stream_id):
                raise ConnectionFault(
                    ErrorCode.STREAM_CLOSED,
                    "HEADERS on a stream that is closed (5.1, 5.1.1)",
                )
            return
        if not end:
            reason = "trailers do not end the stream (8.1)"
            raise StreamFault(stream_id, ErrorCode.PROTOCOL_ERROR, reason)
        if headers is not None and any(f.name[:1] == b":" for f in headers.fields):
            reason = "a pseudo-header among the trailers (8.1)"
            raise StreamFault(stream_id, ErrorCode.PROTOCOL_ERROR, reason)
        self._take_data(stream, b"", True)

    def _open(self, stream_id: int, known: KnownHead | None, end: bool) -> None:
        """Open a stream on the slow path. Raises: ConnectionFault."""
        self._last_stream = stream_id
        if not self._streams_max:
            return
        self._opened += 1
        try:
            if known is None:
                self._answers.refuse_head(stream_id, HEAD_TOO_LARGE, end)
                return
            if known.fault:
                reason = f"malformed request: {known.fault} (8.1.1)"
                raise StreamFault(stream_id, ErrorCode.PROTOCOL_ERROR, reason)
            if self.open_streams >= self._streams_max:
                reason = f"more than {self._streams_max} streams at once (5.1.2)"
                raise StreamFault(stream_id, ErrorCode.REFUSED_STREAM, reason)
            if known.refusal is not None:
                self._answers.refuse_head(stream_id, known.refusal, end)
                return
            apart = self._blocks.decoder.apart
            timeout = None if apart is None else timeout_seconds(apart)
            if timeout is not None and timeout <= 0 and known.head is not None:
                self._answers.refuse_head(
                    stream_id, _timeout_rejection(timeout, apart), end
                )
                return
            stream = self._start(stream_id, known, timeout)
            if end:
                self._take_data(stream, b"", True)
        except StreamFault as fault:
            self._stream_fault(fault)

    def _start(self, stream_id: int, known: KnownHead, timeout: float | None) -> Stream:
        """Create a call's ``Stream``; report calls that may have many messages."""
        stream = Stream(
            stream_id, self._sender.peer_window, self.limits.stream_window_bytes
        )
        stream.attached = known
        stream.timeout_s = timeout
        stream.left = known.content_length
        self._streams.open[stream_id] = stream
        head = known.head
        if head is not None:
            stream.single = head.route.single
            stream.compressed = head.compressed
            if not stream.single:
                stream.given = True
                self.pending.append(StreamStarted(stream_id, head, timeout))
        return stream

    def _take_data(self, stream: Stream, data: bytes, end: bool) -> None:
        if stream.ending is not None:
            # The shell has ended the call, but its trailers are still queued.
            stream.ended_there |= end
            return
        known: KnownHead = stream.attached
        if known.plain is None:
            super()._take_data(stream, data, end)
            return
        stream.body += data
        self._receiver.count_kept(stream)
        if len(stream.body) > self.limits.body_bytes_max:
            self.respond(stream.stream_id, 413)
            return
        if not end:
            self._receiver.renew(stream)
            return
        stream.ended_there = True
        stream.given = True
        plain = known.plain
        self.pending.append(
            HttpRequest(
                stream_id=stream.stream_id,
                method=plain.method,
                path=plain.path,
                authority=plain.authority,
                headers=plain.headers,
                body=bytes(stream.body),
            )
        )

    def _stream_ended(self, stream: Stream) -> None:
        if not stream.single:
            if not stream.on_hold:
                self.pending.append(HalfClosed(stream.stream_id))
            return
        message = stream.message
        if message is None:
            text = "no message in a single-message call"
            raise CallFault(Status.INTERNAL, text)
        stream.message = None
        stream.given = True
        known: KnownHead = stream.attached
        stream_id = stream.stream_id
        if stream.send_window == self._sender.peer_window:
            # No state is needed any more, so the response can take the fast path.
            self._streams.open[stream_id] = None
        self.pending.append(Request(stream_id, known.call, stream.timeout_s, message))

    def _call_fault(self, stream: Stream, fault: CallFault) -> None:
        if stream.ending is not None:
            return
        if stream.given:
            reason = fault.text
            self.pending.append(Cancelled(stream.stream_id, ErrorCode.CANCEL, reason))
        self._sender.end(stream, Trailers(fault.code, fault.text))

    def _send_head(self, stream: Stream) -> None:
        self._answers.write_head(stream, [])

    # The connection.

    @property
    def open_streams(self) -> int:
        """Number of open calls."""
        return len(self._streams.open) + len(self._awaiting_body)

    def _idle(self, stream_id: int) -> bool:
        return stream_id > self._last_stream or not stream_id & 1

    def setting_changed(self, key: int, value: int) -> None:
        if key == Setting.HEADER_TABLE_SIZE:
            self._answers.set_table_size(value)

    def check_ping(self) -> None:
        sender = self._sender
        answered, sender.sent_mark = sender.sent_mark, False
        if not self._pings.allows(self._rates.now, not self.open_streams, answered):
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings", hostile=True
            )

    def drain_answered(self) -> None:
        """Send the final GOAWAY: the client knows that its new calls are ignored."""
        if self._drain_deadline is None:
            return
        self._drain_deadline = None
        self._streams_max = 0
        self._taken_max = self._last_stream
        self._write_goaway(self._last_stream, ErrorCode.NO_ERROR, "")
        self._stream_closed()

    def _stream_closed(self) -> None:
        if (
            self._answers.draining
            and self._drain_deadline is None
            and not self.open_streams
        ):
            self.pending.append(Drained())
            self._drop_all()

    def _drop_all(self) -> None:
        self._awaiting_body.clear()
        super()._drop_all()

    def _own_deadline(self) -> float:
        return inf if self._drain_deadline is None else self._drain_deadline

    def _check_time(self, now: float) -> None:
        if now >= self._own_deadline():
            self.drain_answered()


def _timeout_rejection(timeout: float, value: bytes | None) -> Refusal:
    """Return the response to a call whose deadline has passed or is malformed.

    Some clients retry a call after its deadline. Such a call is not started, so that
    it cannot be executed twice.
    """
    if timeout == 0:
        text = "context deadline exceeded"
        return Refusal(200, Status.DEADLINE_EXCEEDED, text)
    decoded = (value or b"").decode("latin-1")
    return Refusal(400, Status.INTERNAL, f"malformed grpc-timeout: {decoded!r}")
