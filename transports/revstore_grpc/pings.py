"""Delayed responses to pings.

To estimate the bandwidth, gRPC clients ping with the first data that arrives after the
last ping was answered. An immediate response would therefore cause another ping with
almost every call, and each costs both sides a system call. A delay keeps them rare: a
single grpc-go client makes 20 to 30 % more calls per second. RFC 9113 (6.7) recommends
to respond with priority; keepalive timeouts are at least a second.
"""

from __future__ import annotations

from revstore_grpc.limits import PING_DELAY_S
from revstore_grpc.link import Link


class PingResponses:
    """Acknowledges pings on all of a server's connections in periodic batches."""

    def __init__(self) -> None:
        self._links: list[Link] = []

    def delay(self, link: Link) -> None:
        """Acknowledge a connection's pings within ``PING_DELAY_S``."""
        if not self._links:
            link.loop.call_later(PING_DELAY_S, self._send_acks)
        self._links.append(link)

    def _send_acks(self) -> None:
        links, self._links = self._links, []
        for link in links:
            link.answer_pings()
