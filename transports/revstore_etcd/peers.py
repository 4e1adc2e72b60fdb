"""The implementation of ``Peers`` for etcd's protocol."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.etcd_peers import EtcdPeers, HttpReply
from revstore.interfaces.peers import Lane, PeerHandler, PeerOptions
from revstore_etcd.client import PeerClient
from revstore_etcd.lanes import PROBE_PATH, PipelineLane, StreamLane
from revstore_etcd.server import PeerServer
from revstore_net.addresses import HTTP_SCHEMES, Address, parse_url
from revstore_net.peers.base import BasePeers
from revstore_net.peers.lanes import BaseLane, Peer


def parse_address(url: str) -> Address:
    """Parse a peer URL. Raises: ConfigError."""
    hint = "use http://HOST:PORT or https://HOST:PORT"
    address = parse_url(url, HTTP_SCHEMES, hint)
    if address.path:
        raise ConfigError(f"the 'etcd' transport cannot use the socket {url!r}; {hint}")
    return address


class RaftHttpPeers(BasePeers, EtcdPeers):
    """Connects members, any of which may be etcd servers."""

    meta_bytes_max = 64 << 20

    def __init__(self, options: PeerOptions, handler: PeerHandler) -> None:
        super().__init__(options, handler, parse_address)
        self._client = PeerClient(options, self.dialer, self.peer)
        self._server = PeerServer(self, handler)
        self._prober = self.track(self._probe())

    async def close(self) -> None:
        self._prober.cancel()
        await super().close()
        await self._client.session.close()

    def make_lane(self, peer: Peer, kind: Lane) -> BaseLane:
        if kind is Lane.BULK:
            return PipelineLane(peer, self._client)
        return StreamLane(peer, kind, self._client.session, self.deliver)

    def _make_protocol(self) -> asyncio.Protocol:
        return self._server.protocol()

    def _disconnect_inbound(self, member: int) -> None:
        self._server.reject_snapshots(member)

    async def _close_inbound(self) -> None:
        await self._server.close()

    async def request(
        self,
        member: int,
        method: str,
        path: str,
        body: bytes | AsyncIterable[bytes] = b"",
        token: str = "",
        *,
        response_timeout_s: float | None = None,
    ) -> HttpReply:
        return await self._client.request(
            member, method, path, body, token, response_timeout_s=response_timeout_s
        )

    async def _probe(self) -> None:
        """Measure the round-trip time to each member."""
        while True:
            await asyncio.sleep(self.options.probe_interval_s)
            await asyncio.gather(*map(self._probe_one, tuple(self._peers.values())))

    async def _probe_one(self, peer: Peer) -> None:
        start = self.loop.time()
        try:
            async with asyncio.timeout(self.options.probe_timeout_s):
                await self.request(peer.member, "GET", PROBE_PATH)
        except (TransportError, TimeoutError):
            return
        peer.record_round_trip(self.loop.time() - start)
