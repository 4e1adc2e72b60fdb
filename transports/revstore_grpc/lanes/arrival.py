"""An accepted call of another member: a lane, or a stream that belongs to one.

A call ends once, together with its streams; the first reason wins.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import Code
from revstore_grpc.lanes.wire import Hello, ProtocolError

if TYPE_CHECKING:
    from revstore_grpc.lanes.content import Content
    from revstore_grpc.lanes.owner import LanePeers

_log = logs.get(__name__)

GONE = "aborted by its sender, or the connection is lost"
"""Default reason when a call ends."""

Refusal = tuple[Code, str]
"""A call's final status code and reason."""


class LaneArrival(ABC):
    """An accepted call; subclasses implement writing and ending it."""

    def __init__(self, owner: LanePeers, hello: Hello, caller: str) -> None:
        self.sender = hello.sender
        self.lane = hello.lane
        self.link = hello.link
        self.streams: set[LaneArrival] = set()
        """For a lane: its streams, which end with it."""
        self.content: Content | None = None
        self.end_with: Refusal | None = None
        """Status with which the call ends. Invariant: when it is set, all input is
        ignored.
        """
        self._owner = owner
        self._caller = caller

    # Implemented by the transport.

    @abstractmethod
    def wake(self) -> None:
        """Write the pending frames (``Content.next_frame``)."""

    @abstractmethod
    def _end_call(self, code: Code, reason: str) -> None:
        """End the call after the pending frames."""

    def break_off(self, error: ProtocolError) -> None:
        """End the call because the caller violated the protocol (P-13)."""
        if self.end_with is None:
            log_ended(self._caller, str(error))
            self.end(Code.INVALID_ARGUMENT, str(error))

    # Called by the owner and the content.

    def end(self, code: Code, reason: str) -> None:
        """End the call soon; the first reason wins."""
        if self.end_with is not None:
            return
        self.end_with = (code, reason)
        self._owner.departed(self)
        if self.content is not None:
            self.content.lost(reason)
        for stream in tuple(self.streams):
            stream.end(code, reason)
        self._end_call(code, reason)


def log_ended(caller: str, reason: str) -> None:
    """Log that a call was ended because of a protocol violation (P-13)."""
    _log.warn("connection ended", peer=caller, reason=reason)
