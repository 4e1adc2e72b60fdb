"""Connection-level frames: SETTINGS, PING, GOAWAY and WINDOW_UPDATE.

Each frame is fully validated before it takes effect (RFC 9113, section 6).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from revstore_http2 import frames
from revstore_http2.codes import (
    DEFAULT_FRAME_BYTES,
    FRAME_BYTES_MAX,
    INITIAL_WINDOW,
    WINDOW_MAX,
    ErrorCode,
    Flag,
    Setting,
)
from revstore_http2.errors import (
    StreamError,
    abuse_error,
    flow_control_error,
    frame_size_error,
    protocol_error,
)
from revstore_http2.events import Event, GoingAway, PingReceived
from revstore_http2.limits import Limits
from revstore_http2.rate_limits import RateLimiter
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream

KEEPALIVE_PING = b"\0keepaly"
DRAIN_PING = b"\0drained"


class Role:
    """Hooks for control frames that clients and servers handle differently."""

    def setting_changed(self, key: int, value: int) -> None:
        """Apply a role-specific SETTINGS parameter."""

    def check_ping(self, follows_data: bool) -> None:
        """Enforce the keepalive policy."""

    def finish_drain(self) -> None:
        """Handle the ack for ``DRAIN_PING``."""

    def going_away(self, last_stream_id: int, code: int, reason: str) -> None:
        """Handle GOAWAY."""


@dataclass(slots=True, eq=False, repr=False)
class Control:
    """Control frame handlers. They raise ``FatalError`` on invalid input."""

    limits: Limits
    streams: dict[int, Stream | None]
    sender: Sender
    rates: RateLimiter
    events: list[Event]
    role: Role
    settings_acked: bool = False
    unacked_pings: list[bytes] = field(default_factory=list)
    credits: dict[int, int] = field(default_factory=dict)
    """See ``Streams.credits``."""

    def write_settings(self, settings: list[tuple[int, int]]) -> None:
        """Write the initial SETTINGS, starting with the role-specific ones."""
        limits = self.limits
        if limits.stream_window_bytes != INITIAL_WINDOW:
            settings.append((Setting.INITIAL_WINDOW_SIZE, limits.stream_window_bytes))
        if limits.frame_bytes_max != DEFAULT_FRAME_BYTES:
            settings.append((Setting.MAX_FRAME_SIZE, limits.frame_bytes_max))
        settings.append((Setting.MAX_HEADER_LIST_SIZE, limits.header_list_bytes_max))
        self.sender.out.append(frames.settings(settings))
        if increment := limits.connection_window_bytes - INITIAL_WINDOW:
            self.sender.out.append(frames.window_update(0, increment))

    def on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise protocol_error("SETTINGS on a stream (6.5)")
        if flags & Flag.ACK:
            if payload:
                raise frame_size_error("SETTINGS ack has a payload (6.5)")
            self.rates.count_control()
            self.settings_acked = True
            return
        if len(payload) % 6:
            raise frame_size_error("SETTINGS is not a multiple of 6 bytes (6.5)")
        self.rates.count_settings()
        # Keep only each key's last value, so that duplicates cause no extra work.
        values: dict[int, int] = {}
        for key, value in frames.SETTING.iter_unpack(payload):
            _check_setting(key, value)
            values[key] = value
        # Acknowledge before sending DATA that uses the new window: gRPC's C core
        # enforces the old window until the acknowledgement arrives.
        self._send_ack(frames.SETTINGS_ACK)
        # Apply the window last: the DATA it unblocks must respect the other settings.
        window = values.pop(Setting.INITIAL_WINDOW_SIZE, None)
        for key, value in values.items():
            if key == Setting.MAX_FRAME_SIZE:
                self.sender.peer_frame_max = value
            else:
                self.role.setting_changed(key, value)
        if window is not None:
            self._adjust_windows(window)
        self.sender.update_fast_path()
        self.sender.pump()

    def _adjust_windows(self, value: int) -> None:
        """Apply a new initial window to all streams (6.9.2)."""
        delta = value - self.sender.peer_window
        streams = [stream for stream in self.streams.values() if stream is not None]
        windows = [stream.send_window + delta for stream in streams]
        windows += [value + credit for credit in self.credits.values()]
        if max(windows, default=0) > WINDOW_MAX:
            raise flow_control_error("stream window overflow (6.9.2)")
        self.sender.peer_window = value
        for stream in streams:
            self.sender.grow_window(stream, delta)

    def on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise protocol_error("PING on a stream (6.7)")
        if len(payload) != 8:
            raise frame_size_error("PING must be 8 bytes (6.7)")
        if flags & Flag.ACK:
            self.rates.count_control()
            if payload == DRAIN_PING:
                self.role.finish_drain()
            return
        follows_data, self.sender.sent_since_ping = self.sender.sent_since_ping, False
        # gRPC pings after nearly every message it receives, to estimate bandwidth.
        if not follows_data:
            self.rates.count_control()
        self.role.check_ping(follows_data)
        if not self.limits.delay_ping_acks:
            self._send_ack(frames.ping(payload, ack=True))
            return
        if not self.unacked_pings:
            self.events.append(PingReceived())
        self.unacked_pings.append(payload)

    def ack_pings(self) -> None:
        """Acknowledge all pings received since the last ``PingReceived``."""
        if not self.sender.closed:
            self.sender.out += [frames.ping(p, ack=True) for p in self.unacked_pings]
        self.unacked_pings.clear()

    def on_goaway(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise protocol_error("GOAWAY on a stream (6.8)")
        if len(payload) < 8:
            raise frame_size_error("GOAWAY is shorter than 8 bytes (6.8)")
        self.rates.count_control()
        last = int.from_bytes(payload[:4], "big") & WINDOW_MAX
        code = int.from_bytes(payload[4:8], "big")
        reason = payload[8:264].decode("utf-8", "replace")
        self.events.append(GoingAway(last, code, reason))
        self.role.going_away(last, code, reason)

    def on_priority(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Validate PRIORITY, which is otherwise ignored."""
        self.rates.count_control()
        if not stream_id:
            raise protocol_error("PRIORITY on stream 0 (6.3)")
        if len(payload) != 5:
            raise StreamError(
                "PRIORITY must be 5 bytes (6.3)", ErrorCode.FRAME_SIZE_ERROR
            )

    def grow_window(self, increment: int) -> None:
        if not increment:
            raise protocol_error("zero WINDOW_UPDATE increment (6.9)")
        if self.sender.window + increment > WINDOW_MAX:
            raise flow_control_error("connection window overflow (6.9.1)")
        self.sender.window += increment
        self.sender.pump()

    def _send_ack(self, frame: bytes) -> None:
        self.sender.controls_queued += 1
        if self.sender.controls_queued > self.limits.controls_queued_max:
            raise abuse_error("too many unread PING and SETTINGS acks")
        self.sender.out.append(frame)


def _check_setting(key: int, value: int) -> None:
    if key == Setting.INITIAL_WINDOW_SIZE and value > WINDOW_MAX:
        raise flow_control_error("initial window is too large (6.5.2)")
    if (
        key == Setting.MAX_FRAME_SIZE
        and not DEFAULT_FRAME_BYTES <= value <= FRAME_BYTES_MAX
    ) or (key == Setting.ENABLE_PUSH and value > 1):
        raise protocol_error(f"invalid value {value} for setting {key} (6.5.2)")
