"""One side of an HTTP/2 connection, without I/O: the common part of both roles.

``Connection`` passes each frame to one of its parts: ``FrameReader`` and
``HeaderBlocks`` (parsing), ``Receiver`` (messages, and flow control for them),
``Sender`` (flow control and output), ``Streams``, ``Control`` (frames of the connection
itself) and ``Rates`` (rate limits).

``receive`` takes bytes and returns events. Commands add bytes to the output, which the
shell takes with ``output``. The time is passed in, as seconds of any monotonic clock.
``revstore_http2.server`` and ``.client`` contain what differs between the roles.

Use in a shell::

    def data_received(data):
        for event in connection.receive(data, clock()):
            ...                                  # commands
        while pieces := connection.output():
            transport.writelines(pieces)         # may call connection.pause()
        if connection.over:
            transport.close()

The shell calls ``tick`` at the time ``next_tick()``, and handles its events likewise.

Invariants:

1. ``receive`` and ``tick`` never raise because of invalid input. A stream error resets
   the stream. A connection error queues GOAWAY and returns ``ConnectionFailed``;
   afterwards all input and all commands are ignored.
2. Commands for closed streams are ignored, so the shell need not check whether the
   client has just cancelled a call.
3. The output never exceeds the flow control windows. While the socket is not writable
   (between ``pause`` and ``resume``), it contains no DATA, which waits in its stream.
"""

from __future__ import annotations

from abc import ABC
from collections.abc import Callable
from math import inf

from revstore.errors import UsageError
from revstore_http2 import frames
from revstore_http2.codes import (
    FRAME_HEADER_BYTES,
    STREAM_ID_MAX,
    WINDOW_MAX,
    ErrorCode,
    Flag,
    FrameType,
    name_of,
)
from revstore_http2.control import DRAIN_PING, KEEPALIVE_PING, Control
from revstore_http2.events import Cancelled, ConnectionFailed, Event, StreamRefused
from revstore_http2.faults import CallFault, ConnectionFault, StreamFault
from revstore_http2.frame_reader import FrameReader
from revstore_http2.guards import Rates
from revstore_http2.header_blocks import HeaderBlocks
from revstore_http2.hpack import HpackError
from revstore_http2.limits import Limits
from revstore_http2.receiver import Receiver
from revstore_http2.role import Role
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream
from revstore_http2.streams import Streams
from revstore_http2.timeouts import Timeouts

DEBUG_BYTES_MAX = 256

Handler = Callable[[int, int, bytes], None]


class Connection(Role, ABC):
    """One side of a connection; see ``ServerConnection`` and ``ClientConnection``."""

    def __init__(self, limits: Limits, now: float) -> None:
        self.limits = limits
        self.over = False
        """True when the connection has ended: send the output, then close."""
        self.pending: list[Event] = []
        """Events caused by commands. The next ``receive`` or ``tick`` returns them; a
        shell can take them earlier with ``take_pending``.
        """
        table: dict[int, Stream | None] = {}
        self._rates = Rates(limits, now)
        self._sender = Sender(limits, self.pending)
        self._receiver = Receiver(limits, table, self.pending, self._sender)
        self._streams = Streams(
            table, self._sender, self._receiver, self.pending, self._stream_closed
        )
        self._control = Control(
            limits, table, self._sender, self._rates, self.pending, self
        )
        self._reader = FrameReader()
        self._blocks = HeaderBlocks(limits)
        self._last_stream = 0
        """Highest id of a stream opened by the remote side."""
        self._taken_max = STREAM_ID_MAX
        """Streams with higher ids are ignored."""
        self._opened = 0
        """Number of streams opened by either side."""
        self._timeouts = Timeouts(
            limits,
            self._reader,
            self._blocks,
            self._control,
            self._sender,
            self._streams,
            self._rates,
        )
        control = self._control
        self.answer_pings = control.answer_pings
        self._handlers: tuple[Handler, ...] = (
            self._on_data,
            self._on_headers,
            control.on_priority,
            self._on_rst_stream,
            control.on_settings,
            control.on_push_promise,
            control.on_ping,
            control.on_goaway,
            self._on_window_update,
            control.on_continuation,
        )

    # Input.

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process received bytes, in pieces of any size."""
        if self.over or not data:
            return self.take_pending()
        self._rates.now = now
        self._timeouts.ping_sent = None
        whole = self._reader.join(data)
        if whole is None:
            return self.take_pending()
        try:
            position = self._take(whole)
            if self._receiver.received >= self.limits.connection_window_bytes >> 1:
                self._receiver.renew_connection()
        except ConnectionFault as fault:
            self._fail(fault)
        except HpackError as error:
            reason = f"{error} (4.3)"
            self._fail(ConnectionFault(ErrorCode.COMPRESSION_ERROR, reason))
        else:
            if not self.over:
                self._reader.keep(whole, position, now)
        return self.take_pending()

    def lost(self, reason: str = "connection lost") -> list[Event]:
        """End all open calls, because the socket was closed."""
        if not self.over:
            self._finish_all(ErrorCode.CANCEL, reason)
        return self.take_pending()

    def take_pending(self) -> list[Event]:
        """Return and clear the events caused by commands."""
        events = self.pending.copy()
        self.pending.clear()
        return events

    # Output.

    def output(self) -> list[bytes]:
        """Return bytes to send, in order. Call it until the result is empty.

        The pieces can be written separately or together.
        """
        return self._sender.take()

    def pause(self) -> None:
        """Called when the socket is no longer writable."""
        self._sender.pause()

    def resume(self) -> list[Event]:
        """Called when the socket is writable again; then check ``output``."""
        self._sender.resume()
        return self.take_pending()

    @property
    def queued_bytes(self) -> int:
        """Total bytes queued in streams, blocked on flow control or the socket."""
        return self._sender.queued_bytes

    @property
    def kept_bytes(self) -> int:
        """Message bytes received but not yet delivered to the shell."""
        return self._receiver.kept_bytes

    # Streams.

    def send(self, stream_id: int, message: bytes) -> int:
        """Send a message as soon as flow control allows it.

        Returns the number of bytes that wait in the stream, or -1 if the stream has
        ended. If it is at least ``stream_high_bytes``, ``Writable`` follows.
        """
        stream = self._streams.find(stream_id)
        if stream is None or stream.ending is not None:
            return -1
        if not stream.head_sent:
            self._send_head(stream)
        if not self._sender.send(stream, message):
            self._streams.refuse_backlog(stream, self.limits)
            return -1
        return stream.queued

    def waiting(self, stream_id: int) -> int:
        """Return the number of bytes queued in a stream."""
        stream = self._streams.open.get(stream_id)
        return 0 if stream is None else stream.queued

    def hold(self, stream_id: int) -> None:
        """Stop delivering messages of a stream; flow control soon stops the sender."""
        stream = self._streams.open.get(stream_id)
        if stream is not None:
            stream.on_hold = True

    def release(self, stream_id: int) -> list[Event]:
        """Resume after ``hold``: return the messages that arrived meanwhile."""
        stream = self._streams.open.get(stream_id)
        if stream is not None and stream.on_hold:
            self._receiver.release(stream)
        return self.take_pending()

    def reset(self, stream_id: int, code: ErrorCode) -> None:
        """Reset a stream at once and drop its queued data."""
        if stream_id in self._streams.open:
            self._streams.write_reset(stream_id, code)
            self._streams.forget(stream_id)
            self._sender.forget_room(stream_id)

    @property
    def open_streams(self) -> int:
        """Number of open calls."""
        return len(self._streams.open)

    # The connection.

    def ping(self, payload: bytes = b"revstore") -> None:
        """Send a ping; ``PingAnswered`` follows.

        Raises:
            UsageError: the payload is not 8 bytes long, or is reserved.
        """
        if len(payload) != 8 or payload in (KEEPALIVE_PING, DRAIN_PING):
            raise UsageError("a ping payload must be 8 bytes and not start with 0")
        if not self.over:
            self._sender.out.append(frames.ping(payload, ack=False))

    def close(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY and end the connection; open calls get no events."""
        if not self.over:
            self._write_goaway(self._last_stream, code, reason)
            self._drop_all()

    def tick(self, now: float) -> list[Event]:
        """Check keepalive and timeouts."""
        if not self.over:
            try:
                self._timeouts.check(now)
                self._check_time(now)
            except ConnectionFault as fault:
                self._fail(fault)
        return self.take_pending()

    def next_tick(self) -> float:
        """Return when ``tick`` is due, in the time of ``now``; infinity for never.

        Check it at the start, after each ``tick`` and after ``drain``. Timeouts that
        start in between can be late by up to ``tick_interval_s``.
        """
        if self.over:
            return inf
        return min(*self._timeouts.deadlines(), self._own_deadline())

    # Stream termination: server behavior, which the client overrides.

    def _reset_by_peer(self, stream: Stream | None, stream_id: int, code: int) -> None:
        """Handle a reset by the remote side; the stream is removed afterwards."""
        if stream is None or stream.given:
            reason = "the client has reset the stream"
            self.pending.append(Cancelled(stream_id, code, reason))

    def _stream_lost(self, stream: Stream | None, stream_id: int, reason: str) -> None:
        """Handle the end of a stream whose connection has ended."""
        if stream is None or stream.given:
            self.pending.append(Cancelled(stream_id, ErrorCode.CANCEL, reason))

    def _stream_faulted(self, stream: Stream | None, fault: StreamFault) -> None:
        """Handle the end of a stream that was reset because of a stream error."""
        if stream is None or stream.given:
            self.pending.append(Cancelled(fault.stream_id, fault.code, fault.reason))

    # Frames of streams.

    def _take(self, data: bytes) -> int:
        position = 0
        if not self._reader.begun:
            position = self._begin(data, 0)
            if position < 0 or len(data) - position < FRAME_HEADER_BYTES:
                return max(position, 0)
            if data[position + 3] != FrameType.SETTINGS or data[position + 4] & 1:
                raise ConnectionFault(
                    ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS (3.4)"
                )
            self._reader.begun = True
        blocks = self._blocks
        while not self.over:
            if blocks.stream_id:
                stream_id, flags = blocks.stream_id, blocks.flags
                position, block = blocks.take(data, position)
                if block is None:
                    break
                try:
                    self._whole_block(stream_id, flags, block)
                except StreamFault as fault:
                    self._stream_fault(fault)
            position = self._take_frames(data, position)
            if not blocks.stream_id:
                break
        return position

    def _take_frame(
        self, kind: int, flags: int, stream_id: int, payload: bytes
    ) -> None:
        """Handle a complete frame outside of a header block."""
        try:
            if kind < len(self._handlers):
                self._handlers[kind](flags, stream_id, payload)
            else:
                self._rates.count_control()
        except StreamFault as fault:
            self._stream_fault(fault)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & Flag.PADDED:
            payload = _unpadded(payload)
        if flags & Flag.PRIORITY:
            if len(payload) < 5:
                raise ConnectionFault(
                    ErrorCode.FRAME_SIZE_ERROR, "HEADERS is too short (6.2)"
                )
            payload = payload[5:]
        if not stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0 (6.2)")
        if flags & Flag.END_HEADERS:
            self._whole_block(stream_id, flags, payload)
        else:
            self._blocks.begin(stream_id, flags, payload, self._rates.now)

    def _whole_block(self, stream_id: int, flags: int, block: bytes) -> None:
        headers = self._blocks.decode(block)
        self._take_headers(stream_id, headers, bool(flags & Flag.END_STREAM))

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._receiver.received += size
        end = bool(flags & Flag.END_STREAM)
        if not size and not end:
            self._rates.count_control()
        stream = self._streams.open.get(stream_id)
        if stream is None or stream.ended_there:
            self._late_frame(stream_id, "DATA")
            return
        if flags & Flag.PADDED:
            payload = _unpadded(payload)
        if size > stream.credit:
            raise StreamFault(
                stream_id,
                ErrorCode.FLOW_CONTROL_ERROR,
                "DATA exceeds the stream window (6.9.1)",
            )
        stream.credit -= size
        self._take_data(stream, payload, end)

    def _take_data(self, stream: Stream, data: bytes, end: bool) -> None:
        """Handle the content of a DATA frame."""
        try:
            self._receiver.take(stream, data, end)
            if end:
                self._stream_ended(stream)
        except CallFault as fault:
            self._call_fault(stream, fault)
        finally:
            if stream.body or stream.kept_bytes or stream.held_bytes:
                self._receiver.count_kept(stream)

    def _late_frame(self, stream_id: int, what: str) -> None:
        """Handle a frame for a stream that is not open."""
        if self._idle(stream_id):
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, f"{what} on a stream that is not open (5.1)"
            )
        if not self._is_ignored(stream_id):
            raise StreamFault(
                stream_id,
                ErrorCode.STREAM_CLOSED,
                f"{what} on a stream that has ended (5.1)",
            )

    def _is_ignored(self, stream_id: int) -> bool:
        """Return True if a frame may have been sent before its stream ended (5.1)."""
        return self._streams.was_reset(stream_id) or stream_id > self._taken_max

    def _on_rst_stream(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(
                ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM is not 4 bytes (6.4)"
            )
        if self._idle(stream_id):
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "RST_STREAM on an idle stream (6.4)"
            )
        self._rates.count_reset(self._opened - self.open_streams)
        streams = self._streams.open
        if stream_id in streams:
            code = int.from_bytes(payload, "big")
            self._reset_by_peer(streams[stream_id], stream_id, code)
            self._streams.forget(stream_id)

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(
                ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE is not 4 bytes (6.9)"
            )
        count = int.from_bytes(payload, "big") & WINDOW_MAX
        if not stream_id:
            self._control.grow_window(count)
            return
        if self._idle(stream_id):
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE on an idle stream (5.1)"
            )
        if stream_id not in self._streams.open:
            return
        if not count:
            raise StreamFault(
                stream_id,
                ErrorCode.PROTOCOL_ERROR,
                "zero WINDOW_UPDATE increment (6.9)",
            )
        stream = self._streams.find(stream_id)
        assert stream is not None
        if stream.send_window + count > WINDOW_MAX:
            raise StreamFault(
                stream_id,
                ErrorCode.FLOW_CONTROL_ERROR,
                "the stream's window is larger than 2^31-1 (6.9.1)",
            )
        self._sender.grow_window(stream, count)

    # Errors and the end of the connection.

    def _stream_fault(self, fault: StreamFault) -> None:
        """Reset a stream because of a stream error."""
        stream_id = fault.stream_id
        self.pending.append(StreamRefused(stream_id, fault.code, fault.reason))
        self._streams.write_reset(stream_id, fault.code)
        if stream_id in self._streams.open:
            self._stream_faulted(self._streams.open[stream_id], fault)
            self._streams.forget(stream_id)
        self._rates.count_fault(fault.code)

    def _fail(self, fault: ConnectionFault) -> None:
        reason = fault.reason
        self._write_goaway(self._last_stream, fault.code, reason)
        self._finish_all(fault.code, reason)
        self.pending.append(ConnectionFailed(fault.code, reason, fault.hostile))

    def _finish_all(self, code: int, reason: str) -> None:
        text = f"{reason} ({name_of(code)})" if code else reason
        for stream_id, stream in self._streams.open.items():
            self._stream_lost(stream, stream_id, text)
        self._drop_all()

    def _drop_all(self) -> None:
        """Drop all streams and their data."""
        self.over = True
        self._streams.open.clear()
        self._sender.close()
        self._receiver.close()
        self._reader.pieces.clear()
        self._blocks.close()

    def _write_goaway(self, last_stream_id: int, code: int, reason: str) -> None:
        debug = reason.encode("utf-8", "replace")[:DEBUG_BYTES_MAX]
        # The last stream id must not increase, because clients retry calls above it
        # (6.8).
        last_stream_id = min(last_stream_id, self._taken_max)
        self._sender.out.append(frames.goaway(last_stream_id, code, debug))


def _unpadded(payload: bytes) -> bytes:
    """Return the content of a padded frame. Raises: ConnectionFault."""
    if not payload or payload[0] >= len(payload):
        raise ConnectionFault(
            ErrorCode.PROTOCOL_ERROR, "more padding than content (6.1, 6.2)"
        )
    return payload[1 : len(payload) - payload[0]]
