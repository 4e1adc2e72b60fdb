"""The sending side: flow control, scheduling of streams, and the output.

Invariants:

1. DATA is sent only within the windows of the connection and of its stream, and at most
   ``output_bytes_max`` per ``take``; the rest waits in its stream. When the socket is
   full, the shell stops calling ``take``, so the output does not grow.
2. Waiting streams take turns, one frame each. A stream without window has no turn, so
   it does not delay the others.
3. The end of a stream (``ending``) is encoded when its turn comes, because header
   blocks must be encoded in the order in which they are sent.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable

from revstore_http2.codes import FRAME_BYTES_LEAST, MESSAGE_PREFIX_BYTES, WINDOW_START
from revstore_http2.events import Event, Writable
from revstore_http2.frames import pack_header, pack_message_header
from revstore_http2.limits import Limits
from revstore_http2.stream import EMPTY, Stream


class Sender:
    """Frames to send, and queued DATA."""

    __slots__ = (
        "_events",
        "_limits",
        "_ready",
        "closed",
        "controls_queued",
        "finishing",
        "left",
        "may_be_quick",
        "out",
        "paused",
        "peer_frame_max",
        "peer_window",
        "queued_bytes",
        "quick_max",
        "send_end",
        "sent_mark",
        "window",
    )

    def __init__(self, limits: Limits, events: list[Event]) -> None:
        self._limits = limits
        self._events = events
        self._ready: deque[Stream] = deque()
        self.out: list[bytes] = []
        self.left = limits.output_bytes_max
        """Bytes of DATA that can be added to the output before it is taken."""
        self.queued_bytes = 0
        """Bytes of DATA queued in all streams."""
        self.window = WINDOW_START
        self.peer_window = WINDOW_START
        """Initial window of new streams."""
        self.peer_frame_max = FRAME_BYTES_LEAST
        self.may_be_quick = True
        """True if the role allows the fast path."""
        self.quick_max = FRAME_BYTES_LEAST
        """Maximum DATA frame that can be sent at once on a new stream without a
        ``Stream`` object; 0 while nothing can be sent.
        """
        self.sent_mark = True
        """True if headers or data were sent since this was last reset."""
        self.controls_queued = 0
        """Number of responses to control frames in the output."""
        self.paused = False
        """True while the socket is not writable."""
        self.closed = False
        self.finishing: OrderedDict[int, float] = OrderedDict()
        """Finished streams with queued data, and the time since when nothing was sent;
        the oldest first. Commands do not know the time, so they store -1 until the next
        tick.
        """
        self.send_end: Callable[[Stream], None] = _no_end
        """Writes the end of a stream whose queue is empty; set by the role."""

    # Output.

    def take(self) -> list[bytes]:
        """Return the bytes to send, in order; empty if there are none."""
        out = self.out
        if not out:
            if not self._ready or self.paused:
                return out
            self.left = self._limits.output_bytes_max
            self.pump()
            out = self.out
        self.out = []
        self.left = self._limits.output_bytes_max
        self.controls_queued = 0
        return out

    def pause(self) -> None:
        """Stop sending DATA."""
        self.paused = True
        self.quick_max = 0

    def resume(self) -> None:
        """Resume sending DATA."""
        self.paused = False
        self.set_quick()
        self.pump()

    def set_quick(self) -> None:
        """Recompute ``quick_max`` after its inputs change."""
        if not self.may_be_quick:
            self.quick_max = 0
        elif not self.paused and not self.closed:
            self.quick_max = min(self.peer_window, self.peer_frame_max)

    def close(self) -> None:
        """Drop all queued DATA; frames in the output are still sent."""
        self.closed = True
        self.quick_max = self.queued_bytes = 0
        self._ready.clear()
        self.finishing.clear()

    # Streams.

    def send(self, stream: Stream, message: bytes) -> bool:
        """Send a message or queue it; return False if too much is queued already."""
        size = len(message) + MESSAGE_PREFIX_BYTES
        if (
            not stream.queue
            and size <= self.left
            and size <= stream.send_window
            and size <= self.window
            and size <= self.peer_frame_max
            and not self.paused
        ):
            stream.send_window -= size
            self.window -= size
            self.left -= size
            self.sent_mark = True
            self.out += (
                pack_message_header(size << 8, 0, stream.stream_id, 0, len(message)),
                message,
            )
            return True
        prefix = len(message).to_bytes(MESSAGE_PREFIX_BYTES, "big")
        return self.enqueue(stream, (prefix, message) if message else (prefix,), size)

    def enqueue(self, stream: Stream, pieces: tuple[bytes, ...], size: int) -> bool:
        """Queue DATA; return False if too much is queued already."""
        waiting = self.queued_bytes
        # If nothing else is queued, accept any size. Otherwise a large response could
        # never be sent.
        if waiting and waiting + size > self._limits.queued_bytes_max:
            return False
        if stream.queue is EMPTY:
            stream.queue = deque()
        stream.queue.extend(pieces)
        stream.queued += size
        self.queued_bytes += size
        if stream.queued >= self._limits.stream_high_bytes:
            stream.congested = True
        self._make_ready(stream)
        return True

    def end(self, stream: Stream, ending: object) -> None:
        """End this direction after the queued data."""
        stream.ending = ending
        stream.given = False
        self.forget_room(stream.stream_id)
        if stream.queue:
            self.finishing[stream.stream_id] = -1.0
        else:
            self.send_end(stream)

    def forget(self, stream: Stream) -> None:
        """Drop the queued data of a stream that has ended."""
        self.finishing.pop(stream.stream_id, None)
        self.queued_bytes -= stream.queued
        stream.queue = EMPTY
        stream.queued = 0

    def forget_room(self, stream_id: int) -> None:
        """Remove the pending ``Writable`` of a stream that the shell has ended."""
        if self._events:
            self._events[:] = [
                event
                for event in self._events
                if not (isinstance(event, Writable) and event.stream_id == stream_id)
            ]

    def grow_window(self, stream: Stream, count: int) -> None:
        """Increase the window of a stream."""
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
            return stream_id if since <= now - self._limits.stall_timeout_s else None
        return None

    # Helpers.

    def _make_ready(self, stream: Stream) -> None:
        if not stream.ready and stream.send_window > 0:
            stream.ready = True
            self._ready.append(stream)
            if not self.paused:
                self.pump()

    def pump(self) -> None:
        """Send as much queued DATA as possible."""
        ready = self._ready
        while ready and self.window > 0 and self.left > 0:
            if self.paused:
                return
            stream = ready.popleft()
            if stream.queue and stream.send_window > 0:
                self._send_frame(stream)
                if stream.queue and stream.send_window > 0:
                    ready.append(stream)
                    continue
            stream.ready = False
            if not stream.queue and stream.ending is not None and not stream.ended_here:
                self.send_end(stream)

    def _send_frame(self, stream: Stream) -> None:
        """Send one DATA frame of a stream that has window."""
        allowed = min(self.peer_frame_max, self.window, stream.send_window)
        queue = stream.queue
        pieces: list[bytes] = []
        size = 0
        while queue and size < allowed:
            piece, start = queue[0], stream.sent
            left = len(piece) - start
            room = allowed - size
            if left <= room:
                pieces.append(piece[start:] if start else piece)
                size += left
                queue.popleft()
                stream.sent = 0
            else:
                pieces.append(piece[start : start + room])
                size += room
                stream.sent = start + room
        if not queue:
            stream.queue = EMPTY
        self.out.append(pack_header(size << 8, 0, stream.stream_id))
        self.out += pieces
        self.window -= size
        self.left -= size
        self.sent_mark = True
        stream.send_window -= size
        stream.queued -= size
        self.queued_bytes -= size
        if stream.stream_id in self.finishing:
            self.finishing[stream.stream_id] = -1.0
            self.finishing.move_to_end(stream.stream_id)
        if stream.congested and stream.queued < self._limits.stream_low_bytes:
            stream.congested = False
            if stream.given:
                self._events.append(Writable(stream.stream_id))


def _no_end(stream: Stream) -> None:
    raise AssertionError("the role has not set an end-of-stream writer")
