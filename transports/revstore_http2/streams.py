"""The table of open streams."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from revstore_http2 import frames
from revstore_http2.codes import ErrorCode, Status
from revstore_http2.events import Event, StreamAborted
from revstore_http2.receiver import Receiver
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream

RECENT_RESETS_MAX = 1024


@dataclass(slots=True, eq=False, repr=False)
class Streams:
    open: dict[int, Stream | None]
    """None marks a fast-path call, which needs no state unless its response blocks."""
    sender: Sender
    receiver: Receiver
    events: list[Event]
    on_closed: Callable[[], None]
    report_abort: Callable[[int, int, int, str], None]
    """Emits ``Cancelled`` on a server, or ``CallEnded`` on a client."""
    recent_resets: dict[int, None] = field(default_factory=dict)
    """Streams that we recently reset, oldest first. Their late frames are ignored."""
    credits: dict[int, int] = field(default_factory=dict)
    """Extra window for calls without a ``Stream``. gRPC's C core sends some with each."""

    def take_window(self, stream_id: int) -> int:
        """Return the send window for a call's new ``Stream``."""
        return self.sender.peer_window + self.credits.pop(stream_id, 0)

    def find(self, stream_id: int) -> Stream | None:
        """Return an open stream's state, creating it if necessary."""
        stream = self.open.get(stream_id)
        if stream is None and stream_id in self.open:
            window = self.take_window(stream_id)
            stream = Stream(stream_id, window, 0, active=True, remote_closed=True)
            self.open[stream_id] = stream
        return stream

    def remove(self, stream_id: int) -> None:
        stream = self.open.pop(stream_id)
        self.credits.pop(stream_id, None)
        if stream is not None:
            self.sender.remove(stream)
            stream.active = False
            stream.local_closed = True
            self.receiver.remove(stream)
        self.on_closed()

    def write_reset(self, stream_id: int, code: ErrorCode) -> None:
        self.sender.out.append(frames.rst_stream(stream_id, code))
        self.recent_resets[stream_id] = None
        if len(self.recent_resets) > RECENT_RESETS_MAX:
            del self.recent_resets[next(iter(self.recent_resets))]

    def abort(self, stream: Stream, reason: str = "too much unread data") -> None:
        """Reset a stream because the remote side is reading too slowly."""
        # CANCEL would make clients retry a call that has already run.
        stream_id = stream.stream_id
        code = ErrorCode.ENHANCE_YOUR_CALM
        self.write_reset(stream_id, code)
        self.events.append(StreamAborted(stream_id, code, reason))
        self.report_abort(stream_id, code, Status.RESOURCE_EXHAUSTED, reason)
        self.remove(stream_id)
