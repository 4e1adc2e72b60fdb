"""Links to all other members, which may be etcd servers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Sequence
from functools import partial
from typing import Any

from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector

from revstore.errors import TransportError
from revstore.interfaces.etcd_peers import EtcdPeers, HttpReply
from revstore.interfaces.peers import Lane, PeerHandler, PeerOptions, PeerTls
from revstore_etcd.framing import AppendStream, MessageStream
from revstore_etcd.identity import request_headers
from revstore_etcd.lanes import PROBE_PATH, Posts, SnapshotLane, StreamLane
from revstore_etcd.server import PeerServer
from revstore_net.addresses import Address, parse_url
from revstore_net.listen import Listener, peer_addresses
from revstore_net.peers.members import KnownPeer, MemberPeers
from revstore_net.tls import FileContext, peer_contexts, peer_objection

READ_BYTES = 1 << 20
META_BYTES_MAX = 64 << 20
SCHEMES = {"http": False, "https": True}


def parse_address(url: str) -> Address:
    """Parse the URL of a member. Raises: ConfigError."""
    return parse_url(url, SCHEMES, "use http://HOST:PORT or https://HOST:PORT (TLS)")


def client_session(context: FileContext | None, tls: PeerTls | None) -> ClientSession:
    """Make the HTTP client; ``context`` is the one for outgoing connections."""
    if context is not None and tls is not None and not tls.self_signed:
        context.objection = partial(peer_objection, tls)
    return ClientSession(
        connector=TCPConnector(limit=0, ssl=context or False),
        read_bufsize=READ_BYTES,
        auto_decompress=False,
    )


class EtcdPeer(KnownPeer):
    """Per-peer state."""

    owner: MemberLinks

    def __init__(
        self, owner: MemberLinks, member: int, addresses: Sequence[Any]
    ) -> None:
        super().__init__(owner, member, addresses)
        limits = owner.options.limits
        self.posts = Posts(self)
        self.lanes = [
            StreamLane(self, limits[Lane.CONTROL], MessageStream),
            StreamLane(self, limits[Lane.LOG], AppendStream),
            SnapshotLane(self),
        ]


class MemberLinks(MemberPeers, EtcdPeers):
    """See ``EtcdPeers``."""

    meta_bytes_max = META_BYTES_MAX

    def __init__(self, options: PeerOptions, handler: PeerHandler) -> None:
        super().__init__(options, handler)
        contexts = None if options.tls is None else peer_contexts(options.tls)
        self._answering = None if contexts is None else contexts[0]
        calling = None if contexts is None else contexts[1]
        self.session = client_session(calling, options.tls)
        self.server = PeerServer(self, handler)
        self._listener = Listener("peer")
        self._prober = self.loop.create_task(self._probe())

    async def listen(self) -> None:
        """Accept peer requests. Raises: ConfigError."""
        try:
            addresses = peer_addresses(self.options, parse_address)
            await self._listener.open(addresses, self.server.protocol, self._answering)
        except BaseException:
            await self.close()
            raise
        self._urls = tuple(self._listener.urls)

    async def close(self) -> None:
        if self._closed:
            return
        posts = [wait for peer in self._peers.values() for wait in peer.posts.close()]
        waits = [*self.close_lanes(), *posts, self._prober]
        self._prober.cancel()
        self._listener.close()
        await self._listener.settle()
        await self.server.close()
        await asyncio.wait(waits)
        await self.session.close()

    # Implements ``MemberPeers``.

    _peers: dict[int, EtcdPeer]  # type: ignore[assignment] # made by make_peer

    def parse_url(self, url: str) -> Address:
        return parse_address(url)

    @property
    def can_use_tls(self) -> bool:
        return self._answering is not None

    def make_peer(self, member: int, addresses: Sequence[Any]) -> EtcdPeer:
        return EtcdPeer(self, member, addresses)

    def end_arrivals_of(self, member: int) -> None:
        self.server.end_snapshots_of(member)

    # Requests.

    def peer(self, member: int) -> EtcdPeer | None:
        """Return a known member, or None."""
        return self._peers.get(member)

    async def request(
        self,
        member: int,
        method: str,
        path: str,
        body: bytes | AsyncIterable[bytes] = b"",
        token: str = "",
    ) -> HttpReply:
        peer = self._peers.get(member)
        if peer is None:
            raise TransportError(f"member {member:x} is not known; nothing was sent")
        headers = request_headers(self.options, member)
        if token:
            headers["Authorization"] = token
        error: Exception = TransportError("no address")
        for address in peer.addresses:
            try:
                async with self.session.request(
                    method,
                    address.url + path,
                    data=body or None,
                    headers=headers,
                    timeout=ClientTimeout(sock_connect=self.options.connect_timeout_s),
                    allow_redirects=False,
                ) as response:
                    return HttpReply(response.status, await response.read())
            except (OSError, ClientError, TimeoutError) as exc:
                error = exc
                if not isinstance(body, bytes):
                    # Part of the body has been sent, so the request cannot be retried.
                    break
        raise TransportError(f"member {member:x} cannot be reached: {error}") from error

    async def _probe(self) -> None:
        """Measure the round-trip time to each member."""
        while True:
            await asyncio.sleep(self.options.probe_interval_s)
            await asyncio.gather(*map(self._probe_one, tuple(self._peers.values())))

    async def _probe_one(self, peer: EtcdPeer) -> None:
        begun = self.loop.time()
        try:
            async with asyncio.timeout(self.options.probe_timeout_s):
                await self.request(peer.member, "GET", PROBE_PATH)
        except (TransportError, TimeoutError):
            return
        peer.round_trip_s = self.loop.time() - begun
        peer.round_trips.observe(peer.round_trip_s)
