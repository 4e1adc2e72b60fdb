"""Framing and transport limits. See docs/design/tcp-framing.md."""

from __future__ import annotations

RECORD_PAYLOAD_MAX = 64 * 1024
"""Longer payloads are split across several records."""

FRAME_BODY_TARGET = 64 * 1024
"""Records are batched until the frame reaches this size."""

FRAME_BODY_MAX = 256 * 1024

STREAM_WINDOW = 256 * 1024
"""A stream's initial credit in each direction, in bytes."""

MESSAGE_COST = 64
"""Flow-control overhead per message, in bytes."""

OUTPUT_BYTES_MAX = 4 * 1024 * 1024
"""The server stops reading from a client that has this much unread output."""

OUTPUT_BYTES_MIN = 256 * 1024
"""Output up to this size counts as in flight rather than as backlog."""

HEAD_BYTES_MAX = 32 * 1024
"""Limit on the combined size of a call's path and metadata."""

PARTIAL_REQUESTS_MAX = 16
"""Per-connection buffer for partial requests, in multiples of the request limit."""


PING_STRIKES_MAX = 2
"""How many overly frequent pings are tolerated before the connection is closed."""

if FRAME_BODY_TARGET + RECORD_PAYLOAD_MAX + 10 > FRAME_BODY_MAX:
    raise AssertionError("a frame can exceed the reader's size limit")
