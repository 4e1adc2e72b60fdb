"""Extra flow-control credit for messages that exceed their stream's window.

A sender interleaves its streams, so with unlimited credit all of its large messages
would be in memory at once. The pool lets a few of them finish before the next ones.

Invariants:

1. Grants are all or nothing, oldest first, so a message with a grant needs no more.
2. The pool only paces the sender, and no stream waits for it forever. The messages with
   a grant may never arrive: a proxy that forwards frames in order is stuck at the first
   one that has no credit. So whenever they stall while others wait, the pool doubles.
   It stays that large, because the sender will behave the same way again.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from math import inf

from revstore_http2 import frames
from revstore_http2.limits import Limits
from revstore_http2.rate_limits import RateLimiter
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream


class CreditPool:
    """One connection's extra credit."""

    def __init__(
        self,
        limits: Limits,
        sender: Sender,
        rates: RateLimiter,
        on_wait: Callable[[], None],
    ) -> None:
        """``on_wait`` is called when a stream starts to wait and is the only one."""
        self.size = limits.unfinished_bytes_max
        self.spare = self.size
        self.waiters: OrderedDict[int, Stream] = OrderedDict()
        """Streams waiting for a grant, oldest first."""
        self.used_bytes = 0
        """Bytes received on streams with a grant since the last check."""
        self.is_input_paused = False
        """A stall is not the sender's fault while the shell does not read."""
        self.is_withheld = False
        """Set by the shell, for a limited time, to stop all grants."""
        self._check_at = inf
        self._limits = limits
        self._sender = sender
        self._on_wait = on_wait
        self._rates = rates

    def request(self, stream: Stream, count: int) -> None:
        """Add to a stream's window, now or when it is the stream's turn."""
        if not self.waiters and count <= self.spare and not self.is_withheld:
            self._grant(stream, count)
            return
        if not self.waiters:
            self._restart_check(self._rates.now)
            self._on_wait()
        stream.wanted = count
        self.waiters[stream.stream_id] = stream

    def release(self, stream: Stream) -> None:
        """Take back a stream's grant, and drop its request."""
        self.spare += stream.reserved
        stream.reserved = 0
        if stream.wanted:
            stream.wanted = 0
            del self.waiters[stream.stream_id]
        self._serve_waiters()

    def set_withheld(self, is_withheld: bool) -> None:
        self.is_withheld = is_withheld
        # The sender has not had a whole period, so the next check must find no stall.
        self.used_bytes = self._limits.credit_progress_bytes
        self._serve_waiters()

    def next_check(self) -> float:
        return self._check_at if self.waiters else inf

    def check(self, now: float) -> None:
        """Double the pool if the messages with a grant have stalled (invariant 2)."""
        if now < self.next_check():
            return
        is_stalled = self.used_bytes < self._limits.credit_progress_bytes
        if is_stalled and not self.is_input_paused and not self.is_withheld:
            self.spare += self.size
            self.size *= 2
            self._serve_waiters()
        self._restart_check(now)

    def _restart_check(self, now: float) -> None:
        self.used_bytes = 0
        self._check_at = now + self._limits.credit_stall_s

    def _serve_waiters(self) -> None:
        while self.waiters and not self.is_withheld:
            first = next(iter(self.waiters.values()))
            if first.wanted > self.spare:
                return
            del self.waiters[first.stream_id]
            self._grant(first, first.wanted)
            first.wanted = 0

    def _grant(self, stream: Stream, count: int) -> None:
        self.spare -= count
        stream.reserved += count
        stream.credit += count
        self._sender.out.append(frames.window_update(stream.stream_id, count))
