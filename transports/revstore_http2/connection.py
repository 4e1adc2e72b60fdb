"""The parts of a sans-I/O HTTP/2 connection that clients and servers share.

Times are seconds on any monotonic clock. A shell drives a connection like this::

    def data_received(data):
        for event in connection.receive(data, clock()):
            ...                                  # commands
        while pieces := connection.output():
            transport.writelines(pieces)         # may call connection.pause()
        if connection.closed:
            transport.close()

The shell calls ``tick`` at ``next_tick()`` and handles its events the same way.

Invariants:

1. ``receive`` and ``tick`` never raise because of invalid input. A stream error resets
   the stream. A connection error queues GOAWAY and returns ``ConnectionFailed``;
   afterwards all input and all commands are ignored.
2. Commands for closed streams are ignored, so the shell need not check whether the
   client has just cancelled a call.
3. The output never exceeds the flow control windows. While the socket is not writable
   (between ``pause`` and ``resume``), DATA stays queued on its stream.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from math import inf

from revstore_http2 import frames
from revstore_http2.codes import (
    FRAME_HEADER_BYTES,
    MESSAGE_PREFIX_BYTES,
    STREAM_ID_MAX,
    WINDOW_MAX,
    ErrorCode,
    Flag,
    FrameType,
    Status,
    error_name,
)
from revstore_http2.control import Control, Role
from revstore_http2.credit_pool import CreditPool
from revstore_http2.errors import (
    CallError,
    FatalError,
    HpackError,
    StreamError,
    frame_size_error,
    protocol_error,
)
from revstore_http2.events import ConnectionFailed, Event, StreamAborted
from revstore_http2.hpack import Headers
from revstore_http2.limits import Limits
from revstore_http2.rate_limits import RateLimiter
from revstore_http2.reader import FrameReader, HeaderBlocks
from revstore_http2.receiver import Receiver
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream
from revstore_http2.streams import Streams
from revstore_http2.timeouts import Timeouts

DEBUG_BYTES_MAX = 256


class Connection(Role, ABC):
    """One side of a connection; see ``ServerConnection`` and ``ClientConnection``."""

    def __init__(self, limits: Limits, now: float) -> None:
        self.limits = limits
        self.closed = False
        """Once True, the shell should flush the output and close the socket."""
        self.pending: list[Event] = []
        """Events for the next ``receive``, ``tick`` or ``take_pending`` to return."""
        self.tick_moved = False
        """True if ``next_tick`` may be earlier than when it was last called."""
        table: dict[int, Stream | None] = {}
        self._rates = RateLimiter(limits, now)  # Used by unary_kernel.
        self._sender = Sender(limits, self.pending, limits.output_bytes_max)
        self._pool = CreditPool(limits, self._sender, self._rates, self._move_tick)
        # Used by unary_kernel.
        self._receiver = Receiver(limits, table, self.pending, self._sender, self._pool)
        # Used by unary_kernel.
        self._streams = Streams(
            table,
            self._sender,
            self._receiver,
            self.pending,
            self._on_stream_closed,
            self._report_abort,
        )
        self._control = Control(
            limits,
            table,
            self._sender,
            self._rates,
            self.pending,
            self,
            credits=self._streams.credits,
        )
        self._reader = FrameReader()
        self._blocks = HeaderBlocks(limits)  # Used by unary_kernel.
        self._last_stream = 0  # Used by unary_kernel.
        """The highest stream id the remote side has used."""
        self._accepted_id_max = STREAM_ID_MAX
        """Streams with higher ids are ignored."""
        self._opened = 0  # Used by unary_kernel.
        """Number of streams opened by either side."""
        self._timeouts = Timeouts(
            limits, self._reader, self._blocks, self._control, self._streams, now, now
        )
        control = self._control
        self.ack_pings = control.ack_pings
        self._handlers: tuple[Callable[[int, int, bytes], None], ...] = (
            self._on_data,
            self._on_headers,
            control.on_priority,
            self._on_rst_stream,
            control.on_settings,
            _reject_frame,
            control.on_ping,
            control.on_goaway,
            self._on_window_update,
            _reject_frame,
        )

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process received bytes, which may arrive in chunks of any size."""
        if self.closed or not data:
            return self.take_pending()
        self._rates.now = now
        self._timeouts.ping_sent = None
        buffer = self._reader.join(data)
        if buffer is None:
            return self.take_pending()
        try:
            position = self._parse(buffer)
            if self._receiver.received >= self.limits.connection_window_bytes >> 1:
                self._receiver.replenish_connection()
        except FatalError as error:
            self._fail(error)
        except HpackError as error:
            self._fail(FatalError(ErrorCode.COMPRESSION_ERROR, f"{error} (4.3)"))
        else:
            if not self.closed:
                self._reader.save_remainder(buffer, position, now)
        return self.take_pending()

    def connection_lost(self, reason: str = "connection lost") -> list[Event]:
        """Fail all open calls after the socket has closed."""
        if not self.closed:
            self._abort_all(ErrorCode.CANCEL, reason)
        return self.take_pending()

    def take_pending(self) -> list[Event]:
        """Return and clear the events caused by commands."""
        events = self.pending.copy()
        self.pending.clear()
        return events

    def output(self) -> list[bytes | memoryview]:
        """Return the next chunks to send. Call repeatedly until the result is empty."""
        return self._sender.take()

    def pause(self) -> None:
        """Signal that the socket is no longer writable."""
        self._sender.pause()

    def resume(self) -> list[Event]:
        """Signal that the socket is writable again. Call ``output`` afterwards."""
        self._sender.resume()
        return self.take_pending()

    def set_reading(self, is_reading: bool) -> None:
        """Signal that the shell has stopped or resumed reading from the socket."""
        self._pool.is_input_paused = not is_reading

    def maybe_set_withholding(self, is_withheld: bool) -> bool:
        """Stop or resume credit for large messages; return True if that is a change."""
        if self._pool.is_withheld == is_withheld:
            return False
        self._pool.set_withheld(is_withheld)
        return True

    @property
    def queued_bytes(self) -> int:
        """Total bytes queued in streams, blocked on flow control or the socket."""
        return self._sender.queued_bytes

    @property
    def retained_bytes(self) -> int:
        """Bytes of exempt responses that were sent, but are still in memory."""
        return self._sender.retained_bytes

    @property
    def buffered_bytes(self) -> int:
        """Message bytes received but not yet delivered to the shell."""
        return self._receiver.buffered_bytes

    def send(self, stream_id: int, message: bytes) -> int:
        """Send a message as soon as flow control allows it.

        Returns the number of bytes queued on the stream, or -1 if it is closed. If the
        count reaches ``stream_high_bytes``, a ``Writable`` event will follow.

        Kernel: ``unary_kernel.write_messages`` (tests/system/kernels/compare_unary.py).
        """
        stream = self._streams.find(stream_id)
        if stream is None or stream.trailers is not None:
            return -1
        if not stream.head_sent:
            self._send_head(stream)
        if not self._sender.send(stream, message):
            self._streams.abort(stream)
            return -1
        return stream.queued

    def send_all(self, stream_id: int, messages: Sequence[bytes]) -> int:
        """Like ``send``, for small messages that follow others; they share frames.

        Kernel: ``unary_kernel.write_messages`` (tests/system/kernels/compare_unary.py).
        """
        stream = self._streams.find(stream_id)
        if stream is None or stream.trailers is not None:
            return -1
        data = b"".join([len(m).to_bytes(MESSAGE_PREFIX_BYTES) + m for m in messages])
        if not self._sender.enqueue(stream, (data,), len(data)):
            self._streams.abort(stream)
            return -1
        return stream.queued

    def queue_size(self, stream_id: int) -> int:
        """Return the number of bytes queued in a stream."""
        stream = self._streams.open.get(stream_id)
        return 0 if stream is None else stream.queued

    def hold(self, stream_id: int) -> None:
        """Stop delivering a stream's messages, applying backpressure to the sender."""
        stream = self._streams.open.get(stream_id)
        if stream is not None:
            stream.on_hold = True

    def release(self, stream_id: int) -> list[Event]:
        """Undo ``hold`` and return the messages that arrived in the meantime."""
        stream = self._streams.open.get(stream_id)
        if stream is not None and stream.on_hold:
            self._receiver.release(stream)
        return self.take_pending()

    def reset(self, stream_id: int, code: ErrorCode) -> None:
        """Reset a stream immediately and drop its queued data."""
        if stream_id in self._streams.open:
            self._streams.write_reset(stream_id, code)
            self._streams.remove(stream_id)
            self._sender.drop_writable(stream_id)

    @property
    def open_streams(self) -> int:
        return len(self._streams.open)

    def close(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY and close the connection; open calls get no events."""
        if not self.closed:
            self._write_goaway(self._last_stream, code, reason)
            self._drop_all()

    def tick(self, now: float) -> list[Event]:
        """Check keepalive and timeouts."""
        if not self.closed:
            try:
                self._timeouts.check(now)
            except FatalError as error:
                self._fail(error)
        return self.take_pending()

    def next_tick(self) -> float:
        """Return when ``tick`` is due, or infinity if nothing is scheduled.

        Call this initially, after ``tick`` and ``drain``, and if ``tick_moved`` is set.
        Timeouts that start in between can fire late by up to ``tick_interval_s``.
        """
        self.tick_moved = False
        if self.closed:
            return inf
        return min(self._timeouts.deadlines())

    def _move_tick(self) -> None:
        self.tick_moved = True

    # Role-specific behavior.

    def _read_preface(self, data: bytes) -> int:
        """Return the position after the preface, or -1 if it is incomplete."""
        return 0

    def _send_head(self, stream: Stream) -> None:
        """Write default response headers. Only servers send headers lazily."""

    @abstractmethod
    def _read_frames(self, data: bytes, position: int) -> int:
        """Process complete frames and return the new position.

        Stop at the first incomplete frame or header block.
        """

    @abstractmethod
    def _handle_headers(
        self, stream_id: int, headers: Headers | None, end: bool
    ) -> None:
        """Handle a complete header block; ``headers`` is None if it is too large."""

    @abstractmethod
    def _on_end_stream(self, stream: Stream) -> None:
        """Handle END_STREAM from the remote side."""

    @abstractmethod
    def _fail_call(self, stream: Stream, error: CallError) -> None:
        """Fail a call with a locally generated status."""

    @abstractmethod
    def _report_reset(self, stream_id: int, code: int) -> None:
        """Notify the shell that the remote side reset a stream."""

    @abstractmethod
    def _report_abort(
        self, stream_id: int, code: int, status: int, reason: str
    ) -> None:
        """Notify the shell that a stream or connection error aborted a call."""

    @abstractmethod
    def _on_stream_closed(self) -> None:
        """Called after a stream has been removed."""

    @abstractmethod
    def _is_idle(self, stream_id: int) -> bool:
        """Return True if a stream was never opened (5.1)."""

    # Frame handling.

    def _parse(self, data: bytes) -> int:
        position = 0
        if not self._reader.handshake_done:
            position = self._read_preface(data)
            if position < 0 or len(data) - position < FRAME_HEADER_BYTES:
                return max(position, 0)
            if data[position + 3] != FrameType.SETTINGS or data[position + 4] & 1:
                raise protocol_error("the first frame is not SETTINGS (3.4)")
            self._reader.handshake_done = True
        blocks = self._blocks
        while not self.closed:
            if blocks.stream_id:
                stream_id = blocks.stream_id
                flags = blocks.flags
                position, block = blocks.read_continuations(data, position)
                if block is None:
                    break
                try:
                    self._handle_block(stream_id, flags, block)
                except StreamError as error:
                    self._on_stream_error(stream_id, error)
            position = self._read_frames(data, position)
            if not blocks.stream_id:
                break
        return position

    def _dispatch_frame(
        self, kind: int, flags: int, stream_id: int, payload: bytes
    ) -> None:
        """Handle a complete frame outside of a header block."""
        try:
            if kind < len(self._handlers):
                self._handlers[kind](flags, stream_id, payload)
            else:
                self._rates.count_control()
        except StreamError as error:
            self._on_stream_error(stream_id, error)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & Flag.PADDED:
            payload = _strip_padding(payload)
        if flags & Flag.PRIORITY:
            if len(payload) < 5:
                raise frame_size_error("HEADERS is too short (6.2)")
            payload = payload[5:]
        if not stream_id:
            raise protocol_error("HEADERS on stream 0 (6.2)")
        if flags & Flag.END_HEADERS:
            self._handle_block(stream_id, flags, payload)
        else:
            self._blocks.begin(stream_id, flags, payload, self._rates.now)

    def _handle_block(self, stream_id: int, flags: int, block: bytes) -> None:
        headers = self._blocks.decode(block)
        self._handle_headers(stream_id, headers, bool(flags & Flag.END_STREAM))

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle a DATA frame (6.1).

        Kernel: ``unary_kernel.Calls.on_stream_data``
        (tests/system/kernels/compare_unary.py).
        """
        size = len(payload)
        self._receiver.received += size
        end = bool(flags & Flag.END_STREAM)
        if not size and not end:
            self._rates.count_control()
        stream = self._streams.open.get(stream_id)
        if stream is None or stream.remote_closed:
            self._handle_late_frame(stream_id, "DATA")
            return
        if flags & Flag.PADDED:
            payload = _strip_padding(payload)
        if size > stream.credit:
            raise StreamError("window exceeded (6.9.1)", ErrorCode.FLOW_CONTROL_ERROR)
        stream.credit -= size
        self._handle_data(stream, payload, end)

    def _handle_data(self, stream: Stream, data: bytes, end: bool) -> None:
        try:
            self._receiver.on_data(stream, data, end)
            if end:
                self._on_end_stream(stream)
        except CallError as error:
            self._fail_call(stream, error)
        finally:
            if stream.body or stream.buffered_bytes or stream.held or stream.message:
                self._receiver.update_buffered(stream)

    def _handle_late_frame(self, stream_id: int, frame_name: str) -> None:
        """Handle a frame for a stream that is not open."""
        if self._is_idle(stream_id):
            raise protocol_error(f"{frame_name} on an idle stream (5.1)")
        if not self._is_ignored(stream_id):
            raise StreamError(
                f"{frame_name} on a closed stream (5.1)", ErrorCode.STREAM_CLOSED
            )

    def _is_ignored(self, stream_id: int) -> bool:
        """Return True if a frame may have been sent before its stream closed (5.1)."""
        return (
            stream_id in self._streams.recent_resets
            or stream_id > self._accepted_id_max
        )

    def _on_rst_stream(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle a RST_STREAM frame (6.4).

        Kernel: ``unary_kernel.Calls.on_reset`` (tests/system/kernels/compare_unary.py).
        """
        if len(payload) != 4:
            raise frame_size_error("RST_STREAM must be 4 bytes (6.4)")
        stream = self._streams.find(stream_id)
        if stream is None and self._is_idle(stream_id):
            raise protocol_error("RST_STREAM on an idle stream (6.4)")
        self._rates.count_reset(
            self._opened - self.open_streams,
            is_unanswered=stream is not None and not stream.head_sent,
        )
        if stream is not None:
            self._report_reset(stream_id, int.from_bytes(payload, "big"))
            self._streams.remove(stream_id)

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise frame_size_error("WINDOW_UPDATE must be 4 bytes (6.9)")
        increment = int.from_bytes(payload, "big") & WINDOW_MAX
        if not stream_id:
            self._control.grow_window(increment)
            return
        if self._is_idle(stream_id):
            raise protocol_error("WINDOW_UPDATE on an idle stream (5.1)")
        stream = self._streams.find(stream_id)
        if stream is None:
            return
        if not increment:
            raise StreamError("zero WINDOW_UPDATE increment (6.9)")
        if stream.send_window + increment > WINDOW_MAX:
            raise StreamError("window overflow (6.9.1)", ErrorCode.FLOW_CONTROL_ERROR)
        self._sender.grow_window(stream, increment)

    # Errors and shutdown.

    def _on_stream_error(self, stream_id: int, error: StreamError) -> None:
        self.pending.append(StreamAborted(stream_id, error.code, error.reason))
        self._streams.write_reset(stream_id, error.code)
        if stream_id in self._streams.open:
            self._report_abort(stream_id, error.code, Status.INTERNAL, error.reason)
            self._streams.remove(stream_id)
        self._rates.count_stream_error(error.code)

    def _fail(self, error: FatalError) -> None:
        reason = error.reason
        self._write_goaway(self._last_stream, error.code, reason)
        self._abort_all(error.code, reason)
        self.pending.append(ConnectionFailed(error.code, reason, error.hostile))

    def _abort_all(self, code: int, reason: str) -> None:
        text = f"{reason} ({error_name(code)})" if code else reason
        for stream_id in self._streams.open:
            self._report_abort(stream_id, ErrorCode.CANCEL, Status.UNAVAILABLE, text)
        self._drop_all()

    def _drop_all(self) -> None:
        self.closed = True
        self._streams.open.clear()
        self._sender.close()
        self._receiver.close()
        self._reader.pieces.clear()
        self._blocks.close()

    def _write_goaway(self, last_stream_id: int, code: int, reason: str) -> None:
        debug_data = reason.encode("utf-8", "replace")[:DEBUG_BYTES_MAX]
        # Clients retry calls above the last stream id, so it must never increase (6.8).
        last_stream_id = min(last_stream_id, self._accepted_id_max)
        self._sender.out.append(frames.goaway(last_stream_id, code, debug_data))


def _strip_padding(payload: bytes) -> bytes:
    if not payload or payload[0] >= len(payload):
        raise protocol_error("padding exceeds the payload (6.1, 6.2)")
    return payload[1 : len(payload) - payload[0]]


def _reject_frame(flags: int, stream_id: int, payload: bytes) -> None:
    raise protocol_error("unexpected PUSH_PROMISE or CONTINUATION (6.6, 6.10, 8.4)")
