"""Asks processes at their peer URLs, whether or not they are members."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from revstore.common import logs
from revstore.common.clock import MonotonicClock
from revstore.errors import ConfigError, TransportError
from revstore.redaction import add_passwords
from revstore_member.replica.peers.peering import PeerSettings

LOG = logs.get(__name__)


class PeerMessenger:
    """A ``Messenger`` on the peer transport."""

    sleep = staticmethod(asyncio.sleep)

    def __init__(self, peers: PeerSettings, timeout_s: float) -> None:
        self.peers = peers
        self.clock = MonotonicClock()
        self._timeout_s = timeout_s
        self._failures: dict[str, str] = {}

    async def ask(self, urls: Collection[str], query: bytes) -> dict[str, bytes]:
        responses = await asyncio.gather(*(self._ask(url, query) for url in urls))
        return dict(zip(urls, responses, strict=True))

    async def _ask(self, url: str, query: bytes) -> bytes:
        add_passwords(url)  # The previous release let them into the member list.
        peers = self.peers
        try:
            return await peers.transport.ask(url, query, peers.tls, self._timeout_s)
        except (TransportError, ConfigError) as exc:  # A peer may name a bad URL.
            if self._failures.get(url) != f"{exc}":
                self._failures[url] = f"{exc}"
                LOG.info("a peer does not respond", url=url, reason=f"{exc}")
            return b""
