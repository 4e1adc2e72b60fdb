"""Connection limits. Every resource the remote side can consume is bounded."""

from __future__ import annotations

import msgspec

from revstore.errors import ConfigError
from revstore_http2.codes import (
    DEFAULT_FRAME_BYTES,
    FRAME_BYTES_MAX,
    INITIAL_WINDOW,
    WINDOW_MAX,
)


class Limits(msgspec.Struct, frozen=True):
    """Per-connection limits and timeouts. The defaults are tuned for client ports."""

    message_bytes_max: int = 1_572_864 + 524_288
    """Maximum size of a message, before and after decompression."""
    streams_max: int = 100_000
    """Maximum number of open streams; additional streams are rejected."""
    advertise_streams_max: bool = False
    """Advertise ``streams_max`` in SETTINGS; many clients then queue further calls."""

    stream_window_bytes: int = 256 * 1024
    connection_window_bytes: int = 16 * 1024 * 1024
    unfinished_bytes_max: int = 64 * 1024 * 1024
    """Initial pool of extra credit for messages that exceed their stream's window."""
    credit_stall_s: float = 0.05
    credit_progress_bytes: int = 64 * 1024
    """The pool doubles if less of it is used in that time while streams wait for it."""
    held_messages_max: int = 1024
    """Maximum number of messages buffered while a stream is on hold."""

    frame_bytes_max: int = DEFAULT_FRAME_BYTES
    """Maximum frame size accepted (SETTINGS_MAX_FRAME_SIZE)."""
    header_list_bytes_max: int = 64 * 1024
    header_block_bytes_max: int = 64 * 1024
    """Maximum length of a header block; exceeding it closes the connection."""
    continuations_max: int = 64
    """Maximum number of frames per header block."""
    plain_http: bool = False
    """Pass non-gRPC requests to the shell; otherwise they get status 415."""
    body_bytes_max: int = 1024 * 1024
    """Maximum body size of a non-gRPC request."""
    upload_paths: frozenset[str] = frozenset()
    """A non-gRPC request for one of these is reported with its first data, unless it
    has a content-length. ``body_bytes_max`` then limits the part that is not taken."""

    stream_high_bytes: int = 1024 * 1024
    stream_low_bytes: int = 512 * 1024
    """Send queue watermarks; see ``Writable``."""
    output_bytes_max: int = 1024 * 1024
    """Maximum DATA bytes per ``output`` call."""
    queued_bytes_max: int = 256 * 1024 * 1024
    """Maximum bytes queued in all streams. A stream that would exceed it is reset,
    unless nothing else is queued.
    """
    controls_queued_max: int = 10_000
    """Maximum number of unsent PING and SETTINGS acks."""

    resets_burst: int = 10_000
    resets_per_s: int = 1_000
    """Resets that the client may send per second, plus one per answered call."""
    controls_burst: int = 10_000
    controls_per_s: int = 2_000
    """Rate limit for PING, PRIORITY, unknown and empty frames."""
    settings_burst: int = 100
    settings_per_s: int = 10
    """SETTINGS frames are expensive, because each one can affect every stream."""
    errors_burst: int = 100
    errors_per_s: int = 10
    """Stream errors allowed per second before the connection is closed."""

    tick_interval_s: float = 15.0
    """Maximum time between ticks, which also bounds how late a timeout can fire."""
    preface_timeout_s: float = 10.0
    """Time allowed for the preface to arrive on a new connection."""
    frame_timeout_s: float = 30.0
    """Time allowed to finish a partially received frame or header block."""
    settings_timeout_s: float = 20.0
    """Time allowed for the remote side to acknowledge our settings."""

    stall_timeout_s: float = 120.0
    """Maximum time a finished response may stay blocked on flow control."""
    blocked_ends_max: int = 1024
    """With more such responses, further errors and streamed bodies are reset instead."""

    delay_ping_acks: bool = False
    """Report pings with ``PingReceived`` instead of responding immediately."""
    ping_min_interval_s: float = 5.0
    """Clients that ping more often than this are disconnected after three strikes."""
    ping_idle_interval_s: float = 7200.0
    """Minimum interval between pings while there are no open calls."""
    keepalive_interval_s: float = 7200.0
    """Idle time before a keepalive ping is sent; 0 disables keepalive."""
    keepalive_timeout_s: float = 20.0
    """Time to wait for input after that ping before closing the connection."""
    drain_timeout_s: float = 5.0
    """Maximum time that ``drain`` waits for the client to see GOAWAY."""

    def __post_init__(self) -> None:
        bounds = {
            "stream_window_bytes": (1, WINDOW_MAX),
            "connection_window_bytes": (INITIAL_WINDOW, WINDOW_MAX),
            "frame_bytes_max": (DEFAULT_FRAME_BYTES, FRAME_BYTES_MAX),
            "streams_max": (1, WINDOW_MAX),
            "message_bytes_max": (1, 2**32 - 1),
            # The largest message must fit in the pool without a stall.
            "unfinished_bytes_max": (
                self.message_bytes_max + DEFAULT_FRAME_BYTES,
                2**40,
            ),
            "stream_low_bytes": (1, self.stream_high_bytes),
        }
        for name, (low, high) in bounds.items():
            if not low <= (value := getattr(self, name)) <= high:
                raise ConfigError(
                    f"HTTP/2 limit {name} must be between {low} and {high}, got {value}"
                )
