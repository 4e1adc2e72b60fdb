"""Timeouts and keepalive of a connection. The time is passed in."""

from __future__ import annotations

from collections.abc import Iterator

from revstore_http2 import frames
from revstore_http2.codes import ErrorCode
from revstore_http2.control import KEEPALIVE_PING, Control
from revstore_http2.faults import ConnectionFault
from revstore_http2.frame_reader import FrameReader
from revstore_http2.guards import Rates
from revstore_http2.header_blocks import HeaderBlocks
from revstore_http2.limits import Limits
from revstore_http2.sender import Sender
from revstore_http2.streams import Streams


class Timeouts:
    """Checks all deadlines of a connection."""

    __slots__ = (
        "_begin_deadline",
        "_blocks",
        "_control",
        "_limits",
        "_rates",
        "_reader",
        "_sender",
        "_streams",
        "_ticked",
        "ping_sent",
    )

    def __init__(
        self,
        limits: Limits,
        reader: FrameReader,
        blocks: HeaderBlocks,
        control: Control,
        sender: Sender,
        streams: Streams,
        rates: Rates,
    ) -> None:
        self._limits = limits
        self._reader = reader
        self._blocks = blocks
        self._control = control
        self._sender = sender
        self._streams = streams
        self._rates = rates
        self._begin_deadline = rates.now + limits.preface_timeout_s
        self._ticked = rates.now
        self.ping_sent: float | None = None
        """Time of the last keepalive ping, if there was no input since."""

    def deadlines(self) -> Iterator[float]:
        """Yield the times at which ``check`` is due."""
        limits = self._limits
        yield self._ticked + limits.tick_interval_s
        if not self._reader.begun:
            yield self._begin_deadline
        if self._reader.since is not None:
            yield self._reader.since + limits.frame_timeout_s
        if self._blocks.stream_id:
            yield self._blocks.since + limits.frame_timeout_s
        if self._control.settings_deadline is not None:
            yield self._control.settings_deadline
        if self._sender.finishing:
            since = next(iter(self._sender.finishing.values()))
            if since >= 0:
                yield since + limits.stall_timeout_s
        if self.ping_sent is not None:
            yield self.ping_sent + limits.keepalive_timeout_s
        elif limits.keepalive_interval_s:
            yield self._rates.now + limits.keepalive_interval_s

    def check(self, now: float) -> None:
        """Enforce all deadlines that have passed.

        Raises:
            ConnectionFault: the connection itself timed out.
        """
        self._ticked = now
        limits = self._limits
        if not self._reader.begun and now >= self._begin_deadline:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR,
                "timed out waiting for the preface (3.4)",
                hostile=True,
            )
        since = self._blocks.since if self._blocks.stream_id else self._reader.since
        if since is not None and now >= since + limits.frame_timeout_s:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM, "a frame was not finished in time", True
            )
        settings_deadline = self._control.settings_deadline
        if settings_deadline is not None and now >= settings_deadline:
            raise ConnectionFault(
                ErrorCode.SETTINGS_TIMEOUT, "SETTINGS was not acknowledged (6.5.3)"
            )
        self._end_stalled(now)
        self._keep_alive(now)

    def _end_stalled(self, now: float) -> None:
        """Reset streams whose response is finished here but not read by the client."""
        while (stream_id := self._sender.first_stalled(now)) is not None:
            stream = self._streams.open[stream_id]
            assert stream is not None
            reason = "timed out sending a finished response"
            # Do not use CANCEL: clients would retry a call that has already run.
            self._streams.refuse(stream, ErrorCode.ENHANCE_YOUR_CALM, reason)

    def _keep_alive(self, now: float) -> None:
        limits = self._limits
        if self.ping_sent is not None:
            if now >= self.ping_sent + limits.keepalive_timeout_s:
                raise ConnectionFault(ErrorCode.NO_ERROR, "keepalive ping timed out")
        elif (
            limits.keepalive_interval_s
            and self._reader.begun
            and now >= self._rates.now + limits.keepalive_interval_s
        ):
            if self._streams.open or limits.keepalive_idle:
                self.ping_sent = now
                self._sender.out.append(frames.ping(KEEPALIVE_PING, ack=False))
            else:
                self._rates.now = now
