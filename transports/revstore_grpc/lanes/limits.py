"""Limits of the links between members over gRPC."""

from __future__ import annotations

PEER_PIECE_BYTES = 256 * 1024
"""Maximum size of a part; longer messages are sent in several parts."""

PEER_BATCH_BYTES_TARGET = 64 * 1024
"""Queued messages are combined into a frame until it has this size."""

PEER_BATCH_MESSAGES_MAX = 1024
"""Maximum number of messages in one frame."""

PEER_FRAME_BYTES_MAX = 1024 * 1024
"""Maximum size of a frame from a member. Invariant: a full batch fits."""

PEER_META_BYTES_MAX = 64 * 1024
"""Maximum length of a stream's description, which is sent in one frame."""

PEER_CHUNK_COST_BYTES = 64
"""Credit that a chunk costs in addition to its length."""

PEER_STREAMS_MAX = 16
"""Maximum number of open streams from one member to another."""

PEER_CALLS_MAX = 64
"""Maximum calls per connection: a lane, its streams and some headroom."""

PEER_HANDSHAKE_TIMEOUT_S = 10.0
"""Time after which a connection without an HTTP/2 preface is closed."""

PEER_KEEPALIVE_S = 10.0
"""Idle time before a member is probed."""

PEER_END_GRACE_S = 1.0
"""Time that a half-closed call is kept; also the timeout for closing."""

PEER_REASON_CHARS_MAX = 1000
"""Maximum length of the reason in a call's status; trailers have little room."""

_BIN_HEADER_BYTES = 5
if (
    PEER_BATCH_BYTES_TARGET
    + PEER_PIECE_BYTES
    + _BIN_HEADER_BYTES * (PEER_BATCH_MESSAGES_MAX + 4)
    > PEER_FRAME_BYTES_MAX
):
    raise AssertionError("a batch can exceed the frame size limit")
