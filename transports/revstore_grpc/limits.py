"""Limits of the transport; ``revstore_http2.limits`` has those of a connection."""

from __future__ import annotations

from revstore_net.backlog import STREAM_QUEUE_BYTES_FLOOR

STREAM_QUEUE_BYTES_RESUME = STREAM_QUEUE_BYTES_FLOOR // 2
"""Low-water mark at which a blocked stream becomes writable again."""

UNREAD_MESSAGE_BYTES_MAX = 256
"""Largest message a blocked stream keeps outside the connection's memory limits."""

UNFINISHED_BYTES_MAX = 16 * 1024 * 1024
"""Additional window for all large requests of a connection together. If it is used up,
further requests wait until another one is complete.
"""

OUTPUT_BYTES_MAX = 4 * 1024 * 1024
"""Maximum output queued for a socket before reading is paused."""

WRITE_HIGH_WATER = 256 * 1024
"""High-water mark for the socket's write buffer."""

CLOSE_S = 1.0
"""Maximum time that closing waits for a connection to send its last bytes."""

DEADLINE_GRAIN_S = 0.01
"""Deadlines that are this close to each other are handled together."""

PING_DELAY_S = 0.05
"""Delay before pings are acknowledged; see ``revstore_grpc.pings``."""

HTTP_HEAD_BYTES_MAX = 16 * 1024
HTTP_BODY_BYTES_MAX = 1024 * 1024
"""Maximum length of headers and body of a plain HTTP request, unless calls may be
longer.
"""

JSON_GROWTH = 2
"""Maximum length of a call as JSON, relative to its binary form; base64 alone adds a
third.
"""

HTTP_IDLE_S = 30.0
"""Time without a complete request after which an HTTP/1.1 connection is closed."""

INBOX_BYTES_MAX = 1024 * 1024
"""Maximum size of received messages in a client's stream before it is held."""

MESSAGE_COST_BYTES = 256
"""Accounting overhead per queued message."""

HEADER_BLOCK_BYTES_MAX = 2 * 1024 * 1024
"""Maximum length of a header block; a longer one closes the connection. Headers that
are only too large for a call are read completely, so that they fail only that call.
"""
