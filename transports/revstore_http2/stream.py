"""Per-stream state."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any

import msgspec

EMPTY: deque[bytes] = deque()
"""Shared empty queue: most streams never need one. Invariant: always empty."""


Trailers = Sequence[tuple[bytes, bytes]]
NO_TRAILERS: Trailers = ()
"""Closes a stream with an empty DATA frame instead of a header block."""


class Stream(msgspec.Struct, eq=False):
    """Both directions of one call."""

    stream_id: int
    send_window: int
    """Can go negative if the remote side shrinks its initial window."""
    credit: int
    """The remaining receive window. Invariant: never negative."""
    head: Any = None
    """The parsed request headers on a server, or response headers on a client."""
    timeout_s: float | None = None
    active: bool = False
    """True while the shell knows about the call and has not finished it."""

    # Receiving.
    single: bool = False
    """True if only one message is allowed. It stays in ``message`` until END_STREAM."""
    message: bytes | None = None
    compressed: bool = False
    body: bytearray = msgspec.field(default_factory=bytearray)
    """A partial message, including its prefix, or a plain HTTP body."""
    message_bytes: int = 0
    """The full size of that message, or 0 until its prefix is complete."""
    reserved: int = 0
    """Extra credit granted for the partial message."""
    wanted: int = 0
    """Extra credit that the message is waiting for."""
    content_remaining: int | None = None
    """Bytes still expected according to content-length."""
    on_hold: bool = False
    held: deque[bytes] = EMPTY
    held_bytes: int = 0
    buffered_bytes: int = 0
    """This stream's share of the connection's ``buffered_bytes``."""
    remote_closed: bool = False

    # Sending.
    queue: deque[bytes] = EMPTY
    """Unsent DATA. Invariant: no item is empty."""
    sent: int = 0
    """Bytes already sent from the first item."""
    queued: int = 0
    """Total unsent bytes."""
    is_exempt: bool = False
    """True if the response does not count toward ``queued_bytes_max``."""
    exempt_bytes: int = 0
    """That response's full size."""
    ready: bool = False
    """True if the stream is in the sender's round-robin queue."""
    congested: bool = False
    head_sent: bool = False
    trailers: Trailers | None = None
    """Set once sending is finished, and written when the queue has drained."""
    local_closed: bool = False
