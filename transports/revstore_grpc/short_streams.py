"""Serves the streams that carry one request and its response, without a handler.

etcd's clients open a stream for a single lease renewal. Setting up a call for it would
take much longer than the renewal. See ``ShortStreamFunction`` for the service's side.

Invariants:

1. Only a stream whose first message arrives with its headers is answered here.
2. An answered stream is an ordinary one to HTTP/2, whose limits and flow control apply.
3. It stays here until its client ends it. If anything else happens to it, or it stays
   open for long, it is handed over as a ``HandedOver`` event and gets its handler.
4. All other events keep their order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore.errors import Code
from revstore.interfaces.transport import BATCH_CALLS_MAX
from revstore_http2.events import (
    Cancelled,
    Event,
    HalfClosed,
    MessageReceived,
    RequestHead,
    StreamStarted,
)
from revstore_http2.server import ServerConnection

ANSWERED_MAX = 1024
MESSAGE_BYTES_MAX = 256
"""These bound what a connection keeps here, and the work of a handover."""
HANDOVER_S = 0.25
"""The longest time that a stream stays without its handler."""

Opening = tuple[StreamStarted, MessageReceived]
"""A stream's start and its first message."""
Answer = Callable[[RequestHead, Sequence[bytes]], Sequence[bytes]]


class HandedOver(Event, frozen=True):
    """A stream whose first message was answered needs its handler now."""

    started: StreamStarted
    message: bytes


class ShortStreams:
    """The streams of one connection that have a response, but no handler."""

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self.answered: dict[int, Opening] = {}

    def serve(self, events: list[Event], answer: Answer) -> list[Event]:
        """Handle the events of short streams, and return the others."""
        # A service may cause a handover, which must not include these yet.
        new: list[Opening] = []
        for head, openings in find_openings(events).items():
            del openings[ANSWERED_MAX - len(self.answered) - len(new) :]
            for start in range(0, len(openings), BATCH_CALLS_MAX):
                batch = openings[start : start + BATCH_CALLS_MAX]
                new += batch[: self._answer(head, batch, answer)]
        for opening in new:
            self.answered[opening[0].stream_id] = opening
        return self._end_streams(events) if self.answered else events

    def hand_over(self) -> list[HandedOver]:
        """Give up all streams."""
        events = [_hand_over(each) for each in self.answered.values()]
        self.answered.clear()
        return events

    def _answer(self, head: RequestHead, batch: list[Opening], answer: Answer) -> int:
        """Respond to the first streams of a batch, and return their number."""
        responses = answer(head, [first.message for _, first in batch])
        head.route.counts.started += len(responses)
        for (started, _), response in zip(batch, responses, strict=False):
            self._connection.send(started.stream_id, response)
        return len(responses)

    def _end_streams(self, events: list[Event]) -> list[Event]:
        """Handle the events of answered streams, and return the others."""
        answered = self.answered
        others: list[Event] = []
        for event in events:
            stream_id = getattr(event, "stream_id", 0)
            opening = answered.get(stream_id)
            if opening is None:
                others.append(event)
            elif event is not opening[0] and event is not opening[1]:
                del answered[stream_id]
                counts = opening[0].head.route.counts
                if type(event) is HalfClosed:
                    counts.succeeded += 1
                    self._connection.finish(stream_id)
                elif type(event) is Cancelled:
                    counts.fail(Code.CANCELLED)
                else:
                    others += _hand_over(opening), event
        return others


def find_openings(events: list[Event]) -> dict[RequestHead, list[Opening]]:
    """Return the streams that may be short, by their headers."""
    started: dict[int, StreamStarted] = {}
    openings: dict[RequestHead, list[Opening]] = {}
    for event in events:
        if type(event) is StreamStarted:
            if event.head.route.may_be_short:
                started[event.stream_id] = event
        elif type(event) is MessageReceived:
            start = started.pop(event.stream_id, None)
            if start is not None and len(event.message) <= MESSAGE_BYTES_MAX:
                openings.setdefault(start.head, []).append((start, event))
    return openings


def _hand_over(opening: Opening) -> HandedOver:
    started, first = opening
    return HandedOver(started, first.message)
