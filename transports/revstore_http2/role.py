"""The interface between a connection and its client or server role."""

from __future__ import annotations

from abc import abstractmethod
from math import inf

from revstore_http2.faults import CallFault
from revstore_http2.hpack import Headers
from revstore_http2.stream import Stream


class Role:
    """Methods that client and server implement differently."""

    def setting_changed(self, key: int, value: int) -> None:
        """Handle a SETTINGS parameter that only one role uses."""

    def check_ping(self) -> None:
        """Check the ping rate."""

    def drain_answered(self) -> None:
        """Handle the ACK for the ping sent by ``drain``."""

    def going_away(self, last_stream_id: int, code: int, reason: str) -> None:
        """Handle GOAWAY: the remote side accepts no new streams."""

    def _begin(self, data: bytes, position: int) -> int:
        """Process the connection preface; return -1 if it is incomplete."""
        return position

    @abstractmethod
    def _take_frames(self, data: bytes, position: int) -> int:
        """Process complete frames; return the position after them.

        Also stops at a header block that continues in the next frame.
        """

    @abstractmethod
    def _take_headers(self, stream_id: int, headers: Headers | None, end: bool) -> None:
        """Handle a complete header block; ``headers`` is None if it is too large."""

    @abstractmethod
    def _send_head(self, stream: Stream) -> None:
        """Write the headers before the first message."""

    @abstractmethod
    def _stream_ended(self, stream: Stream) -> None:
        """Handle the end of the remote side's messages."""

    @abstractmethod
    def _call_fault(self, stream: Stream, fault: CallFault) -> None:
        """End a call with a locally generated status."""

    @abstractmethod
    def _stream_closed(self) -> None:
        """Called after a stream has been removed."""

    @abstractmethod
    def _idle(self, stream_id: int) -> bool:
        """Return True if a stream was never opened (5.1)."""

    def _own_deadline(self) -> float:
        """Return when ``_check_time`` is due."""
        return inf

    def _check_time(self, now: float) -> None:
        """Check role-specific timeouts."""
