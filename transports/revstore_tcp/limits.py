"""Limits of framing and transport, as in docs/design/tcp-framing.md."""

from __future__ import annotations

RECORD_PAYLOAD_MAX = 64 * 1024
"""Maximum payload of a record; longer payloads are split."""

FRAME_BODY_TARGET = 64 * 1024
"""Records are combined into a frame until it has this size."""

FRAME_BODY_MAX = 256 * 1024
"""Maximum size of a received frame. Invariant: the target size plus one record fits."""

STREAM_WINDOW = 256 * 1024
"""Initial credit of each direction of a stream."""

MESSAGE_COST = 64
"""Credit that a message costs in addition to its length."""

OUTPUT_BYTES_MAX = 4 * 1024 * 1024
"""Maximum unread output for a client before reading its requests is paused."""

OUTPUT_BYTES_MIN = 256 * 1024
"""Output up to this size counts as in flight rather than as backlog."""

HEAD_BYTES_MAX = 32 * 1024
"""Maximum total length of path and metadata of a call."""

PARTIAL_REQUESTS_MAX = 16
"""Incomplete requests per connection, as a multiple of the maximum request size."""

WRITE_HIGH_WATER = 256 * 1024
"""High-water mark for the socket's write buffer."""

HANDSHAKE_TIMEOUT_S = 10.0
"""Time after which a connection without HELLO is closed."""

PEER_STREAMS_MAX = 16
"""Maximum number of open streams from one member to another."""

CLOSE_S = 1.0
"""Maximum time that closing waits for a connection to send its last bytes."""

PING_STRIKES_MAX = 2
"""Number of early pings that are tolerated before the connection is closed."""

if FRAME_BODY_TARGET + RECORD_PAYLOAD_MAX + 10 > FRAME_BODY_MAX:
    raise AssertionError("a frame can exceed the reader's size limit")
