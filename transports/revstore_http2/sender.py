"""Outbound flow control and stream scheduling.

Invariants:

1. DATA never exceeds the connection or stream window, or ``output_bytes_max`` per
   ``take``; the rest stays queued on its stream. The shell stops calling ``take`` when
   the socket is full, so the output cannot grow.
2. Streams are served round-robin, one frame at a time. A stream with an exhausted
   window is skipped, so it cannot delay the others.
3. Trailers are encoded only when they are about to be written, because header blocks
   must be sent in the order they were encoded.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from revstore_http2.codes import (
    DEFAULT_FRAME_BYTES,
    INITIAL_WINDOW,
    MESSAGE_PREFIX_BYTES,
)
from revstore_http2.events import Event, Writable
from revstore_http2.frames import pack_header, pack_message_header
from revstore_http2.limits import Limits
from revstore_http2.stream import EMPTY, Stream, Trailers


@dataclass(slots=True, eq=False, repr=False)
class Sender:
    limits: Limits
    events: list[Event]
    budget: int
    """DATA bytes that may still be added to ``out`` before the next ``take``."""
    out: list[bytes | memoryview] = field(default_factory=list)
    queued_bytes: int = 0
    exempt_bytes: int = 0
    """The full size of the exempt responses."""
    retained_bytes: int = 0
    """The part of them that was sent. It stays in memory until the rest is."""
    window: int = INITIAL_WINDOW
    peer_window: int = INITIAL_WINDOW
    """The initial send window for new streams."""
    peer_frame_max: int = DEFAULT_FRAME_BYTES
    fast_path_allowed: bool = True
    fast_bytes_max: int = DEFAULT_FRAME_BYTES
    """The largest DATA frame the fast path may send, or 0 if it is unavailable."""
    sent_since_ping: bool = True
    controls_queued: int = 0
    """The number of PING and SETTINGS acks in ``out``."""
    paused: bool = False
    closed: bool = False
    finishing: OrderedDict[int, float] = field(default_factory=OrderedDict)
    """When each finished stream with queued data last made progress, oldest first.
    Commands do not know the current time, so they store -1 until the next tick.
    """
    send_end: Callable[[Stream], None] = field(init=False)
    """Writes END_STREAM once a stream's queue has drained. Set by client or server."""
    _ready: deque[Stream] = field(default_factory=deque)
    _removed: int = 0
    """At least the number of closed streams in ``_ready``."""

    def take(self) -> list[bytes | memoryview]:
        """Return and clear the pending output."""
        out = self.out
        if not out:
            if not self._ready or self.paused:
                return out
            self.budget = self.limits.output_bytes_max
            self.pump()
            out = self.out
        self.out = []
        self.budget = self.limits.output_bytes_max
        self.controls_queued = 0
        return out

    def pause(self) -> None:
        self.paused = True
        self.fast_bytes_max = 0

    def resume(self) -> None:
        self.paused = False
        self.update_fast_path()
        self.pump()

    def update_fast_path(self) -> None:
        """Recompute ``fast_bytes_max`` after its inputs change."""
        if not self.fast_path_allowed:
            self.fast_bytes_max = 0
        elif not self.paused and not self.closed:
            self.fast_bytes_max = min(self.peer_window, self.peer_frame_max)

    def close(self) -> None:
        """Drop all queued DATA; frames in the output are still sent."""
        self.closed = True
        self.fast_bytes_max = self.queued_bytes = 0
        self.exempt_bytes = self.retained_bytes = 0
        self._ready.clear()
        self.finishing.clear()

    def send(self, stream: Stream, message: bytes) -> bool:
        """Send a message or queue it; return False if too much is queued already."""
        size = len(message) + MESSAGE_PREFIX_BYTES
        if (
            not stream.queue
            and size <= self.budget
            and size <= stream.send_window
            and size <= self.window
            and size <= self.peer_frame_max
            and not self.paused
        ):
            stream.send_window -= size
            self.window -= size
            self.budget -= size
            self.sent_since_ping = True
            self.out += (
                pack_message_header(size << 8, 0, stream.stream_id, 0, len(message)),
                message,
            )
            return True
        prefix = len(message).to_bytes(MESSAGE_PREFIX_BYTES, "big")
        return self.enqueue(stream, (prefix, message) if message else (prefix,), size)

    def enqueue(self, stream: Stream, pieces: tuple[bytes, ...], size: int) -> bool:
        """Queue DATA; return False if too much is queued already."""
        queued = self.queued_bytes - (self.exempt_bytes - self.retained_bytes)
        if stream.is_exempt:
            stream.exempt_bytes += size
            self.exempt_bytes += size
        # Accept any size if nothing is queued, so that large responses can be sent.
        elif queued and queued + size > self.limits.queued_bytes_max:
            return False
        if stream.queue is EMPTY:
            stream.queue = deque()
        stream.queue.extend(pieces)
        stream.queued += size
        self.queued_bytes += size
        if stream.queued >= self.limits.stream_high_bytes:
            stream.congested = True
        self._make_ready(stream)
        return True

    def end(self, stream: Stream, trailers: Trailers) -> None:
        """Half-close the stream once its queued data has been sent."""
        stream.trailers = trailers
        stream.active = False
        self.drop_writable(stream.stream_id)
        if stream.queue:
            self.finishing[stream.stream_id] = -1.0
        else:
            self.send_end(stream)

    def remove(self, stream: Stream) -> None:
        """Drop a closed stream's queued data."""
        self.finishing.pop(stream.stream_id, None)
        self.queued_bytes -= stream.queued
        if stream.exempt_bytes:
            self.exempt_bytes -= stream.exempt_bytes
            self.retained_bytes -= stream.exempt_bytes - stream.queued
        stream.queue = EMPTY
        stream.queued = 0
        if stream.ready:
            self._removed += 1
            # ``pump`` would skip them, but it does not run without credit.
            if 2 * self._removed > len(self._ready):
                self._ready = deque(each for each in self._ready if each.queue)
                self._removed = 0

    def drop_writable(self, stream_id: int) -> None:
        """Drop any pending ``Writable`` for a stream that the shell has finished."""
        if self.events:
            self.events[:] = [
                event
                for event in self.events
                if not (isinstance(event, Writable) and event.stream_id == stream_id)
            ]

    def grow_window(self, stream: Stream, count: int) -> None:
        stream.send_window += count
        if stream.queue:
            self._make_ready(stream)

    def first_stalled(self, now: float) -> int | None:
        """Return a finished stream that has made no progress for too long, if any."""
        for stream_id in reversed(self.finishing):
            if self.finishing[stream_id] >= 0:
                break
            self.finishing[stream_id] = now
        for stream_id, since in self.finishing.items():
            return stream_id if since <= now - self.limits.stall_timeout_s else None
        return None

    def _make_ready(self, stream: Stream) -> None:
        if not stream.ready and stream.send_window > 0:
            stream.ready = True
            self._ready.append(stream)
            self.pump()

    def pump(self) -> None:
        """Send as much queued DATA as possible."""
        ready = self._ready
        while ready and self.window > 0 and self.budget > 0 and not self.paused:
            stream = ready.popleft()
            if stream.queue and stream.send_window > 0:
                if not ready and stream.queued > 2 * self.peer_frame_max:
                    self._send_full_frames(stream)
                self._send_frame(stream)
                if stream.queue and stream.send_window > 0:
                    ready.append(stream)
                    continue
            stream.ready = False
            if (
                not stream.queue
                and stream.trailers is not None
                and not stream.local_closed
            ):
                self.send_end(stream)

    def _send_full_frames(self, stream: Stream) -> None:
        """Send all but the last of the frames that the first queued piece allows now."""
        piece = memoryview(stream.queue[0])
        step = self.peer_frame_max
        room = min(
            len(piece) - stream.sent, self.window, stream.send_window, self.budget
        )
        size = (room - 1) // step * step
        header = pack_header(step << 8, 0, stream.stream_id)
        for start in range(stream.sent, stream.sent + size, step):
            self.out += header, piece[start : start + step]
        stream.sent += size
        stream.send_window -= size
        stream.queued -= size
        self.window -= size
        self.budget -= size
        self.queued_bytes -= size
        if stream.is_exempt:
            self.retained_bytes += size

    def _send_frame(self, stream: Stream) -> None:
        allowed = min(self.peer_frame_max, self.window, stream.send_window)
        queue = stream.queue
        pieces: list[memoryview] = []
        size = 0
        while queue and size < allowed:
            piece = memoryview(queue[0])[stream.sent : stream.sent + allowed - size]
            pieces.append(piece)
            size += len(piece)
            stream.sent += len(piece)
            if stream.sent == len(queue[0]):
                queue.popleft()
                stream.sent = 0
        if not queue:
            stream.queue = EMPTY
        self.out.append(pack_header(size << 8, 0, stream.stream_id))
        self.out += pieces
        self.window -= size
        self.budget -= size
        self.sent_since_ping = True
        stream.send_window -= size
        stream.queued -= size
        self.queued_bytes -= size
        if stream.is_exempt:
            self.retained_bytes += size
        if stream.stream_id in self.finishing:
            self.finishing[stream.stream_id] = -1.0
            self.finishing.move_to_end(stream.stream_id)
        if stream.congested and stream.queued < self.limits.stream_low_bytes:
            stream.congested = False
            if stream.active:
                self.events.append(Writable(stream.stream_id))
