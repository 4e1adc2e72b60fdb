"""Transport limits. See ``revstore_http2.limits`` for HTTP/2-level limits."""

from __future__ import annotations

from revstore_net.unread_responses import STREAM_QUEUE_BYTES_FLOOR

STREAM_QUEUE_BYTES_RESUME = STREAM_QUEUE_BYTES_FLOOR // 2
"""Low-water mark at which a blocked stream becomes writable again."""

UNREAD_MESSAGE_BYTES_MAX = 256
"""Messages up to this size can be buffered on a paused stream without being counted."""

BURST_MESSAGE_BYTES_MAX, BURST_BYTES_MAX = 4096, 16 * 1024
"""The largest message, and the bytes, that a stream holds back to share frames."""

CREDIT_POOL_BYTES = 16 * 1024 * 1024
"""Extra flow-control window shared by a connection's large requests. A connection may
hold this much of unfinished requests even if the server is at its limit."""

OUTPUT_BYTES_MAX = 4 * 1024 * 1024
"""Maximum output queued for a socket before reading is paused."""


DEADLINE_RESOLUTION_S = 0.01
"""Minimum interval between scans for expired calls."""

PING_DELAY_S = 0.05
"""How long ping acknowledgements are delayed.

gRPC clients estimate bandwidth by sending a ping on the first data they receive after
the previous ack. Acking immediately would trigger a ping for almost every call, costing
each side a system call. With the delay, a single grpc-go client makes 20-30% more calls
per second. RFC 9113 (6.7) recommends prioritizing acks, but keepalive timeouts are at
least a second.
"""
PING_ACKS_PER_S = 200
PING_DELAY_MAX_S = 0.25
"""With many connections, the delay grows up to this limit to keep to that rate."""

HTTP_HEAD_BYTES_MAX = 16 * 1024
HTTP_BODY_BYTES_MAX = 1024 * 1024
"""The body limit is raised if necessary to fit the largest call encoded as JSON."""

JSON_EXPANSION = 2
"""Allowed size ratio of JSON to protobuf. Base64 alone adds a third."""

INBOX_BYTES_MAX = 1024 * 1024
"""A client stream is paused once this many bytes are unread."""

MESSAGE_COST_BYTES = 256
"""Accounting overhead per queued message."""

HEADER_BLOCK_BYTES_MAX = 2 * 1024 * 1024
"""A larger header block closes the connection. Below this size, oversized headers are
still decoded so that they fail only their own call.
"""

TOKEN_CHARACTERS_MAX = 4096
"""An idle HTTP connection remembers its token up to this length, to name its user."""

PLAIN_REQUESTS_PER_TURN = 256
"""After this many plain requests over HTTP/2, reading waits for the next iteration."""
