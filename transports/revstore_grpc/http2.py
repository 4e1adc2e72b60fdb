"""Responses to plain HTTP requests over HTTP/2."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from revstore.interfaces.transport import GiveUp, HttpBody
from revstore_net.backlog import STREAM_QUEUE_BYTES_FLOOR

if TYPE_CHECKING:
    from revstore_grpc.server import ServerLink


class Http2Answer:
    """The response to one request; in ``ServerLink.pages`` until it is complete."""

    __slots__ = ("_body", "_full", "_id", "_link", "_pumps_soon", "give_up")

    def __init__(self, link: ServerLink, stream_id: int) -> None:
        self._link = link
        self._id = stream_id
        self._body: HttpBody | None = None
        self._full = False
        """True if the client must read before more is sent."""
        self._pumps_soon = False
        """True if the next part is sent in the next loop iteration."""
        self.give_up: GiveUp | None = None
        link.pages[stream_id] = self

    def __call__(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        link = self._link
        is_known = self._id in link.pages
        if isinstance(body, HttpBody):
            if not is_known:
                body.close()
                return
            link.connection.respond(self._id, status, headers.items(), None)
            self._body = body
            body.start(self._pump)
            self._pump()
        elif is_known:
            del link.pages[self._id]
            link.connection.respond(self._id, status, headers.items(), body)
            link.wake()

    def room(self) -> None:
        """Called when the client has read enough."""
        self._full = False
        self._pump()

    def cancel(self) -> None:
        """Called when the client or the connection is gone."""
        if self._link.pages.pop(self._id, None) is None:
            return
        body, self._body = self._body, None
        if body is not None:
            body.close()
        elif self.give_up is not None:
            self.give_up()

    def _pump(self) -> None:
        """Send the next part of the body, if the client reads."""
        link = self._link
        if self._body is None or self._full or self._pumps_soon:
            return
        piece = self._body.take()
        if piece is None:
            self._body = None
            del link.pages[self._id]
            link.connection.end_body(self._id)
        elif piece:
            waiting = link.connection.send_body(self._id, piece)
            self._full = waiting >= STREAM_QUEUE_BYTES_FLOOR
            if waiting < 0:
                self.cancel()
            # Send one part per loop iteration, so that a long body does not
            # delay others.
            self._pumps_soon = True
            link.loop.call_soon(self._resume_pump)
        link.wake()

    def _resume_pump(self) -> None:
        self._pumps_soon = False
        self._pump()
