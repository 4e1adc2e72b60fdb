"""Accepts calls from other members.

Invariants:

1. Nothing is accepted before the caller was checked: cluster id, recipient, sender,
   certificate, and the handler's own rules (P-07, P-08).
2. A new lane of a sender ends its old one and the streams that belong to it. The sender
   has given those up (P-10), and two lanes would mix the order of messages (P-01).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    Call,
    Method,
    MethodKind,
    ServiceTable,
    Stream,
    StreamHandler,
)
from revstore_grpc.calls import GrpcStream, UnaryCall
from revstore_grpc.lanes.arrival import GONE, LaneArrival, log_ended
from revstore_grpc.lanes.content import Content, LaneContent, StreamContent
from revstore_grpc.lanes.limits import PEER_REASON_CHARS_MAX
from revstore_grpc.lanes.wire import (
    ASK_PATH,
    LANE_PATH,
    STREAM_PATH,
    Hello,
    ProtocolError,
    write_welcome,
)

if TYPE_CHECKING:
    from revstore_grpc.peers import GrpcPeers


class Arrival(LaneArrival, StreamHandler):
    """An accepted call from another member."""

    def __init__(self, owner: GrpcPeers, stream: GrpcStream, hello: Hello) -> None:
        super().__init__(owner, hello, stream.peer())
        self._stream = stream

    # Implements ``LaneArrival``.

    def wake(self) -> None:
        """Write the pending frames."""
        content = self.content
        while content is not None:
            frame = content.next_frame()
            if frame is None:
                return
            self._stream.send(frame)

    def _end_call(self, code: Code, reason: str) -> None:
        # A stream that was read completely may still have to send its response.
        self.wake()
        _reject(self._stream, code, reason)

    # Called by the connection.

    def on_message(self, message: bytes) -> None:
        """Handle a frame."""
        if self.end_with is not None or self.content is None:
            return
        try:
            self.content.take(message)
        except ProtocolError as error:
            self.break_off(error)

    def on_half_close(self) -> None:
        """End the call: a member never half-closes it."""
        self.end(Code.INVALID_ARGUMENT, "the caller half-closed the call")

    def on_cancel(self) -> None:
        """Handle the end of the call."""
        self.end(Code.CANCELLED, GONE)


def peer_table(owner: GrpcPeers) -> ServiceTable:
    """Return the methods that other members call."""

    def let_in(stream: Stream) -> Arrival | None:
        """Check a call; return None if it was rejected."""
        assert isinstance(stream, GrpcStream)
        link = stream.link
        admission = owner.let_in(
            stream.metadata().items(),
            stream.peer(),
            lambda hosts: owner.misfit(link, hosts),
        )
        if isinstance(admission, Hello):
            return Arrival(owner, stream, admission)
        _reject(stream, *admission)
        return None

    def welcome(arrival: Arrival, stream: Stream, content: Content) -> StreamHandler:
        assert isinstance(stream, GrpcStream)
        options = owner.options
        arrival.content = content
        stream.send_head(write_welcome(options.cluster_id, options.member_id))
        return arrival

    def lane(stream: Stream) -> StreamHandler:
        arrival = let_in(stream)
        if arrival is None:
            return StreamHandler()
        owner.admitted_lane(arrival)
        return welcome(arrival, stream, LaneContent(owner, arrival))

    def chunks(stream: Stream) -> StreamHandler:
        arrival = let_in(stream)
        if arrival is None:
            return StreamHandler()
        refusal = owner.admitted_stream(arrival)
        if refusal is not None:
            _reject(stream, *refusal)
            return StreamHandler()
        return welcome(arrival, stream, StreamContent(owner, arrival))

    def ask(call: Call, question: bytes) -> None:
        assert isinstance(call, UnaryCall)
        answer = owner.answer(question, owner.misfit(call.link, owner.known_hosts()))
        if isinstance(answer, bytes):
            call.reply(answer)
        else:
            log_ended(call.peer(), answer)
            call.fail(ApiError(Code.INVALID_ARGUMENT, answer))

    methods = (
        Method(path=LANE_PATH, kind=MethodKind.BIDI_STREAM, stream=lane),
        Method(path=STREAM_PATH, kind=MethodKind.BIDI_STREAM, stream=chunks),
        Method(path=ASK_PATH, kind=MethodKind.UNARY, unary=ask),
    )
    return {method.path: method for method in methods}


def _reject(stream: Stream, code: Code, reason: str) -> None:
    stream.fail(ApiError(code, reason[:PEER_REASON_CHARS_MAX]))
