"""Connection timeouts and keepalive."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf

from revstore_http2 import frames
from revstore_http2.codes import ErrorCode
from revstore_http2.control import KEEPALIVE_PING, Control
from revstore_http2.errors import FatalError, abuse_error, protocol_error
from revstore_http2.limits import Limits
from revstore_http2.reader import FrameReader, HeaderBlocks
from revstore_http2.streams import Streams


@dataclass(slots=True, eq=False, repr=False)
class Timeouts:
    limits: Limits
    reader: FrameReader
    blocks: HeaderBlocks
    control: Control
    streams: Streams
    opened_at: float
    last_tick_at: float
    ping_sent: float | None = None
    """When the last keepalive ping was sent, if no input has arrived since."""

    def deadlines(self) -> Iterator[float]:
        """Yield the times at which ``check`` is due."""
        yield self.last_tick_at + self.limits.tick_interval_s
        yield self._next_ping()
        yield self.streams.receiver.pool.next_check()
        yield from (deadline for deadline, _ in self._fatal_deadlines())
        since = next(iter(self.streams.sender.finishing.values()), -1)
        if since >= 0:
            yield since + self.limits.stall_timeout_s

    def check(self, now: float) -> None:
        """Act on expired deadlines; raise ``FatalError`` if the connection is dead."""
        self.last_tick_at = now
        for deadline, error in self._fatal_deadlines():
            if now >= deadline:
                raise error
        self.streams.receiver.pool.check(now)
        sender = self.streams.sender
        while (stream_id := sender.first_stalled(now)) is not None:
            stream = self.streams.open[stream_id]
            assert stream is not None
            self.streams.abort(stream, "timed out sending a finished response")
        if now >= self._next_ping():
            self.ping_sent = now
            sender.out.append(frames.ping(KEEPALIVE_PING, ack=False))

    def _next_ping(self) -> float:
        if self.ping_sent is not None or not self.limits.keepalive_interval_s:
            return inf
        if not self.reader.handshake_done:
            # We cannot ping yet, and a deadline in the past would make the shell spin.
            return self.last_tick_at + self.limits.keepalive_interval_s
        return self.control.rates.now + self.limits.keepalive_interval_s

    def _fatal_deadlines(self) -> Iterator[tuple[float, FatalError]]:
        limits = self.limits
        if not self.reader.handshake_done:
            error = protocol_error("preface timed out (3.4)", hostile=True)
            yield self.opened_at + limits.preface_timeout_s, error
        since = self.blocks.since if self.blocks.stream_id else self.reader.since
        if since is not None:
            yield since + limits.frame_timeout_s, abuse_error("partial frame timed out")
        if not self.control.settings_acked:
            error = FatalError(ErrorCode.SETTINGS_TIMEOUT, "no SETTINGS ack (6.5.3)")
            yield self.opened_at + limits.settings_timeout_s, error
        if self.ping_sent is not None:
            error = FatalError(ErrorCode.NO_ERROR, "keepalive ping timed out")
            yield self.ping_sent + limits.keepalive_timeout_s, error
