"""The content of calls from other members: messages of a lane, chunks of a stream.

Invariants:

1. Each pending response has one slot instead of a queue, so a caller that does not read
   cannot exhaust memory.
2. The code that serves the call handles ProtocolError, by ending the call (P-13).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from revstore.errors import Code
from revstore_grpc.lanes.incoming import LaneIncomingStream
from revstore_grpc.lanes.limits import PEER_META_BYTES_MAX
from revstore_grpc.lanes.wire import (
    Finish,
    Inbox,
    Open,
    Part,
    Ping,
    Pong,
    ProtocolError,
    encode,
    read_chunk,
    read_lane,
)

if TYPE_CHECKING:
    from revstore_grpc.lanes.arrival import LaneArrival
    from revstore_grpc.lanes.owner import LanePeers


class Content(Protocol):
    """The part that differs between lanes and streams."""

    def take(self, data: bytes) -> None:
        """Handle a frame. Raises: ProtocolError."""

    def next_frame(self) -> bytes | None:
        """Return the next frame to send; None if there is none."""

    def lost(self, reason: str) -> None:
        """Handle the end of the call."""


class LaneContent:
    """Messages of one lane from one member."""

    def __init__(self, owner: LanePeers, arrival: LaneArrival) -> None:
        self._owner = owner
        self._arrival = arrival
        self._inbox = Inbox(owner.options.message_bytes_max)
        self._pong: int | None = None

    def take(self, data: bytes) -> None:
        frame = read_lane(data)
        if isinstance(frame, Ping):
            self._pong = frame.number
            self._arrival.wake()
            return
        arrival = self._arrival
        for payload in self._inbox.payloads(frame):
            if arrival.end_with is not None:
                return
            self._owner.deliver(arrival.sender, arrival.lane, payload)

    def next_frame(self) -> bytes | None:
        number, self._pong = self._pong, None
        return None if number is None else encode(Pong(number))

    def lost(self, reason: str) -> None:
        pass


class StreamContent:
    """One stream of a member."""

    def __init__(self, owner: LanePeers, arrival: LaneArrival) -> None:
        self._owner = owner
        self._arrival = arrival
        self._inbox = Inbox(owner.options.message_bytes_max)
        self._stream: LaneIncomingStream | None = None

    def take(self, data: bytes) -> None:
        frame = read_chunk(data)
        stream = self._stream
        if stream is None:
            self._open(frame)
        elif isinstance(frame, Open):
            raise ProtocolError("a stream was opened twice")
        elif isinstance(frame, Finish):
            if not self._inbox.idle:
                raise ProtocolError("a stream ends before all parts of a chunk")
            stream.take_end(frame.crc, frame.total)
        else:
            if isinstance(frame, Part) and self._inbox.idle:
                stream.check_credit()
            for chunk in self._inbox.payloads(frame):
                self._owner.count_received(self._arrival.sender, len(chunk))
                stream.take(chunk)

    def next_frame(self) -> bytes | None:
        stream = self._stream
        if stream is None:
            return None
        frame = stream.next_answer()
        if frame is None and stream.over:
            self._arrival.end(Code.ABORTED, "the stream is complete")
        return frame

    def lost(self, reason: str) -> None:
        if self._stream is not None and not self._stream.over:
            self._stream.fail(reason)

    def _open(self, frame: object) -> None:
        if not isinstance(frame, Open):
            raise ProtocolError("the first frame of a stream does not open it")
        if len(frame.meta) > PEER_META_BYTES_MAX:
            raise ProtocolError(f"{len(frame.meta)} bytes about a stream are too many")
        self._stream = LaneIncomingStream(
            self._arrival.sender,
            frame.meta,
            self._owner.options.stream_window_bytes,
            self._arrival.wake,
        )
        self._arrival.wake()
        self._owner.opened(self._stream)
