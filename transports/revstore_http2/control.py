"""Frames that do not belong to an open stream: SETTINGS, PING, GOAWAY and others.

A frame is validated completely before it has an effect (RFC 9113, section 6).
"""

from __future__ import annotations

from revstore_http2 import frames
from revstore_http2.codes import (
    FRAME_BYTES_LEAST,
    FRAME_BYTES_MOST,
    WINDOW_MAX,
    WINDOW_START,
    ErrorCode,
    Flag,
    Setting,
)
from revstore_http2.events import Event, GoingAway, PingAnswered, PingReceived
from revstore_http2.faults import ConnectionFault, StreamFault
from revstore_http2.guards import Rates
from revstore_http2.limits import Limits
from revstore_http2.role import Role
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream

KEEPALIVE_PING = b"\0keepaly"
DRAIN_PING = b"\0drained"
"""Payloads of this package's own pings; shells cannot use them."""


class Control:
    """Handlers of these frames."""

    __slots__ = (
        "_events",
        "_limits",
        "_pings",
        "_rates",
        "_role",
        "_sender",
        "_streams",
        "settings_deadline",
    )

    def __init__(
        self,
        limits: Limits,
        streams: dict[int, Stream | None],
        sender: Sender,
        rates: Rates,
        events: list[Event],
        role: Role,
    ) -> None:
        self._limits = limits
        self._streams = streams
        self._sender = sender
        self._rates = rates
        self._events = events
        self._role = role
        self.settings_deadline: float | None = rates.now + limits.settings_timeout_s
        """Deadline for the SETTINGS ack; None once it has arrived."""
        self._pings: list[bytes] = []
        """Payloads of pings that the shell has yet to acknowledge."""

    def write_first(self, settings: list[tuple[int, int]]) -> None:
        """Write our settings, including those of the role."""
        limits = self._limits
        if limits.header_table_bytes != 4096:
            settings.append((Setting.HEADER_TABLE_SIZE, limits.header_table_bytes))
        if limits.stream_window_bytes != WINDOW_START:
            settings.append((Setting.INITIAL_WINDOW_SIZE, limits.stream_window_bytes))
        if limits.frame_bytes_max != FRAME_BYTES_LEAST:
            settings.append((Setting.MAX_FRAME_SIZE, limits.frame_bytes_max))
        settings.append((Setting.MAX_HEADER_LIST_SIZE, limits.header_list_bytes_max))
        self._sender.out.append(frames.settings(settings))
        more = limits.connection_window_bytes - WINDOW_START
        if more:
            self._sender.out.append(frames.window_update(0, more))

    def on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle SETTINGS (6.5). Raises: ConnectionFault."""
        if stream_id:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream (6.5)"
            )
        if flags & Flag.ACK:
            if payload:
                raise ConnectionFault(
                    ErrorCode.FRAME_SIZE_ERROR, "SETTINGS ack has a payload (6.5)"
                )
            self._rates.count_control()
            self.settings_deadline = None
            return
        if len(payload) % 6:
            raise ConnectionFault(
                ErrorCode.FRAME_SIZE_ERROR,
                "SETTINGS is not a multiple of 6 bytes (6.5)",
            )
        self._rates.count_settings()
        # Only the last value of each parameter counts. Applying all of them would let a
        # small frame cause much work.
        values: dict[int, int] = {}
        for key, value in frames.read_settings(payload):
            _check_setting(key, value)
            values[key] = value
        # Acknowledge before sending DATA that uses the new window: grpc's C core
        # applies the old one until the acknowledgement arrives.
        self._send_ack(frames.SETTINGS_ACK)
        # Apply the window last: it releases queued DATA, which must respect the other
        # settings.
        window = values.pop(Setting.INITIAL_WINDOW_SIZE, None)
        for key, value in values.items():
            if key == Setting.MAX_FRAME_SIZE:
                self._sender.peer_frame_max = value
            else:
                self._role.setting_changed(key, value)
        if window is not None:
            self._adjust_windows(window)
        self._sender.set_quick()
        self._sender.pump()

    def _adjust_windows(self, value: int) -> None:
        """Apply a new initial window to all streams (6.9.2)."""
        change = value - self._sender.peer_window
        streams = [stream for stream in self._streams.values() if stream is not None]
        if change > 0 and any(s.send_window + change > WINDOW_MAX for s in streams):
            raise ConnectionFault(
                ErrorCode.FLOW_CONTROL_ERROR,
                "a setting makes a window larger than 2^31-1 (6.9.2)",
            )
        self._sender.peer_window = value
        for stream in streams:
            self._sender.grow_window(stream, change)

    def on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle PING (6.7). Raises: ConnectionFault."""
        if stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PING on a stream (6.7)")
        if len(payload) != 8:
            raise ConnectionFault(
                ErrorCode.FRAME_SIZE_ERROR, "PING is not 8 bytes (6.7)"
            )
        self._rates.count_control()
        if not flags & Flag.ACK:
            self._role.check_ping()
            if not self._limits.delay_ping_responses:
                self._send_ack(frames.ping(payload, ack=True))
                return
            if not self._pings:
                self._events.append(PingReceived())
            self._pings.append(payload)
        elif payload == DRAIN_PING:
            self._role.drain_answered()
        elif payload != KEEPALIVE_PING:
            self._events.append(PingAnswered(payload))

    def answer_pings(self) -> None:
        """Respond to the pings since the last ``PingReceived``."""
        if not self._sender.closed:
            self._sender.out += [frames.ping(p, ack=True) for p in self._pings]
        self._pings.clear()

    def on_goaway(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle GOAWAY (6.8). Raises: ConnectionFault."""
        if stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream (6.8)")
        if len(payload) < 8:
            raise ConnectionFault(
                ErrorCode.FRAME_SIZE_ERROR, "GOAWAY is shorter than 8 bytes (6.8)"
            )
        self._rates.count_control()
        last = int.from_bytes(payload[:4], "big") & WINDOW_MAX
        code = int.from_bytes(payload[4:8], "big")
        reason = payload[8:264].decode("utf-8", "replace")
        self._events.append(GoingAway(last, code, reason))
        self._role.going_away(last, code, reason)

    def on_priority(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Validate and ignore PRIORITY (6.3). Raises: ConnectionFault, StreamFault."""
        self._rates.count_control()
        if not stream_id:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0 (6.3)"
            )
        if len(payload) != 5:
            raise StreamFault(
                stream_id, ErrorCode.FRAME_SIZE_ERROR, "PRIORITY is not 5 bytes (6.3)"
            )

    def on_push_promise(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Reject PUSH_PROMISE (6.6, 8.4). Raises: ConnectionFault."""
        raise ConnectionFault(
            ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE is not supported (6.6, 8.4)"
        )

    def on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Reject CONTINUATION outside of a block (6.10). Raises: ConnectionFault."""
        raise ConnectionFault(
            ErrorCode.PROTOCOL_ERROR, "unexpected CONTINUATION (6.10)"
        )

    def grow_window(self, count: int) -> None:
        """Handle WINDOW_UPDATE of the connection (6.9). Raises: ConnectionFault."""
        if not count:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, "zero WINDOW_UPDATE increment (6.9)"
            )
        if self._sender.window + count > WINDOW_MAX:
            raise ConnectionFault(
                ErrorCode.FLOW_CONTROL_ERROR,
                "the connection's window is larger than 2^31-1 (6.9.1)",
            )
        self._sender.window += count
        self._sender.pump()

    def _send_ack(self, frame: bytes) -> None:
        self._sender.controls_queued += 1
        if self._sender.controls_queued > self._limits.controls_queued_max:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM,
                "too many unread PING and SETTINGS acks",
                hostile=True,
            )
        self._sender.out.append(frame)


def _check_setting(key: int, value: int) -> None:
    if key == Setting.INITIAL_WINDOW_SIZE and value > WINDOW_MAX:
        raise ConnectionFault(
            ErrorCode.FLOW_CONTROL_ERROR, "a window larger than 2^31-1 (6.5.2)"
        )
    if (
        key == Setting.MAX_FRAME_SIZE
        and not FRAME_BYTES_LEAST <= value <= FRAME_BYTES_MOST
    ) or (key == Setting.ENABLE_PUSH and value > 1):
        raise ConnectionFault(
            ErrorCode.PROTOCOL_ERROR, f"setting {key} may not be {value} (6.5.2)"
        )
