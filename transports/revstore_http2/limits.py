"""Connection limits. Every resource the remote side can consume is bounded."""

from __future__ import annotations

import msgspec

from revstore.errors import ConfigError
from revstore_http2.codes import (
    FRAME_BYTES_LEAST,
    FRAME_BYTES_MOST,
    WINDOW_MAX,
    WINDOW_START,
)


class Limits(msgspec.Struct, frozen=True):
    """Limits and timeouts of one connection; the defaults are for client ports."""

    message_bytes_max: int = 1_572_864 + 524_288
    """Maximum size of a message, before and after decompression."""
    streams_max: int = 100_000
    """Maximum number of open streams; further ones are rejected."""
    tell_streams_max: bool = False
    """Announce ``streams_max`` in SETTINGS; many clients then queue further calls."""

    stream_window_bytes: int = 256 * 1024
    """Bytes that a stream may send before its window is renewed."""
    connection_window_bytes: int = 16 * 1024 * 1024
    """Bytes that all streams together may send. This window is renewed as data arrives,
    so one stream cannot block the others.
    """
    unfinished_bytes_max: int = 64 * 1024 * 1024
    """Additional window for all incomplete messages together, beyond that of their
    stream. If it is used up, further messages wait until another one is complete.
    """
    held_messages_max: int = 1024
    """Maximum number of queued messages of a stream on hold."""

    frame_bytes_max: int = FRAME_BYTES_LEAST
    """Maximum frame size accepted (SETTINGS_MAX_FRAME_SIZE)."""
    header_table_bytes: int = 4096
    header_list_bytes_max: int = 64 * 1024
    header_block_bytes_max: int = 64 * 1024
    """Maximum length of a header block; a longer one closes the connection."""
    continuations_max: int = 64
    """Maximum number of frames per header block."""
    plain_http: bool = False
    """Pass non-gRPC requests to the shell; otherwise they get status 415."""
    body_bytes_max: int = 1024 * 1024
    """Maximum body size of a non-gRPC request."""

    stream_high_bytes: int = 1024 * 1024
    stream_low_bytes: int = 512 * 1024
    """See ``Writable``."""
    output_bytes_max: int = 1024 * 1024
    """Maximum DATA in the output before the shell takes it."""
    queued_bytes_max: int = 256 * 1024 * 1024
    """Maximum bytes queued in all streams. A stream that would exceed it is reset,
    unless nothing else is queued.
    """
    controls_queued_max: int = 10_000
    """Maximum number of queued responses to control frames."""

    resets_burst: int = 10_000
    resets_per_s: int = 1_000
    """Resets that the client may send per second, plus one per finished call."""
    controls_burst: int = 10_000
    controls_per_s: int = 2_000
    """PING, PRIORITY, unknown and empty frames per second."""
    settings_burst: int = 100
    settings_per_s: int = 10
    """SETTINGS frames per second; they are expensive, since each may affect all
    streams.
    """
    faults_burst: int = 100
    faults_per_s: int = 10
    """Stream errors per second before the connection is closed."""

    tick_interval_s: float = 15.0
    """Maximum time between two calls of ``tick``. Timeouts that start in between can be
    late by this much.
    """
    preface_timeout_s: float = 10.0
    """From the start of the connection to the complete preface."""
    frame_timeout_s: float = 30.0
    """From the first byte of a frame or header block to the last."""
    settings_timeout_s: float = 20.0
    """Until the remote side acknowledges our settings."""

    stall_timeout_s: float = 120.0
    """Maximum time that a finished response waits for flow control without progress."""

    delay_ping_responses: bool = False
    """Report pings with ``PingReceived`` instead of responding immediately."""
    ping_min_interval_s: float = 5.0
    """Minimum interval between pings. A client that violates it three times is
    disconnected (too_many_pings).
    """
    ping_idle_interval_s: float = 7200.0
    """Minimum interval between pings while there are no open calls."""
    ping_permit_idle: bool = False
    """Apply ``ping_min_interval_s`` also while there are no open calls."""
    keepalive_interval_s: float = 7200.0
    """Idle time before a keepalive ping is sent; 0 disables keepalive."""
    keepalive_timeout_s: float = 20.0
    """Time to wait for input after that ping before closing the connection."""
    keepalive_idle: bool = True
    """Send keepalive pings also while there are no open calls."""
    drain_timeout_s: float = 5.0
    """Maximum time that ``drain`` waits for the client to see GOAWAY."""

    def __post_init__(self) -> None:
        """Check the relations between the fields.

        Raises:
            ConfigError: a value is invalid; the message names the field.
        """
        _check("stream_window_bytes", self.stream_window_bytes, 1, WINDOW_MAX)
        _check(
            "connection_window_bytes",
            self.connection_window_bytes,
            WINDOW_START,
            WINDOW_MAX,
        )
        _check(
            "frame_bytes_max", self.frame_bytes_max, FRAME_BYTES_LEAST, FRAME_BYTES_MOST
        )
        _check("streams_max", self.streams_max, 1, WINDOW_MAX)
        _check("message_bytes_max", self.message_bytes_max, 1, 2**32 - 1)
        _check(
            "unfinished_bytes_max",
            self.unfinished_bytes_max,
            # The window must fit one message of maximum size; otherwise it could never
            # be completed.
            self.message_bytes_max + FRAME_BYTES_LEAST,
            2**40,
        )
        _check("stream_low_bytes", self.stream_low_bytes, 1, self.stream_high_bytes)


def _check(name: str, value: int, least: int, most: int) -> None:
    if not least <= value <= most:
        raise ConfigError(
            f"{name} of an HTTP/2 connection is {value}; "
            f"set it to between {least} and {most}"
        )
