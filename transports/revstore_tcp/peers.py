"""Links to all other members over TCP; see ``revstore_net.peers.members``."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Sequence

from revstore.interfaces.peers import REMOVED, Lane, PeerHandler, PeerOptions
from revstore_net.closing import close_all
from revstore_net.listen import Listener, peer_addresses
from revstore_net.peers.members import KnownPeer, MemberPeers
from revstore_net.tls import misfit, peer_contexts
from revstore_tcp.addresses import Address, parse_url
from revstore_tcp.inbound import InboundLink
from revstore_tcp.messages import GoAway
from revstore_tcp.outbound import META_BYTES_MAX, PeerLane


class Peer(KnownPeer):
    """Per-peer state, and the lanes to it."""

    owner: TcpPeers

    def __init__(
        self, owner: TcpPeers, member: int, addresses: Sequence[Address]
    ) -> None:
        super().__init__(owner, member, addresses)
        self.lanes = [PeerLane(self, lane, owner.options.limits[lane]) for lane in Lane]


class TcpPeers(MemberPeers):
    """See ``Peers``."""

    meta_bytes_max = META_BYTES_MAX

    def __init__(
        self,
        options: PeerOptions,
        handler: PeerHandler,
        listener: Listener,
        calling_context: ssl.SSLContext | None,
    ) -> None:
        super().__init__(options, handler)
        self.calling_context = calling_context
        self.arrivals: set[InboundLink] = set()
        """All connections opened by other members."""
        self._listener = listener
        self._current: dict[tuple[int, Lane], InboundLink] = {}

    # Implements ``Peers``.

    def addresses(self) -> Sequence[str]:
        return tuple(self._listener.urls)

    async def close(self) -> None:
        if self._closed:
            return
        self._listener.close()
        waits = self.close_lanes()
        await self._listener.settle()
        await close_all(self.arrivals, waits)

    # Implements ``MemberPeers``.

    def parse_url(self, url: str) -> Address:
        return parse_url(url)

    @property
    def can_use_tls(self) -> bool:
        return self.calling_context is not None

    def make_peer(self, member: int, addresses: Sequence[Address]) -> Peer:
        return Peer(self, member, addresses)

    def end_arrivals_of(self, member: int) -> None:
        for link in tuple(self.arrivals):
            if link.sender == member:
                link.close(GoAway.REFUSED, REMOVED)

    # Called by the connections.

    def judge(self, member: int, link: InboundLink) -> tuple[GoAway | None, str]:
        """Decide whether to accept a member of the right cluster."""
        if self._closed:
            return GoAway.DRAIN, "this member is stopping"
        reason = self.misfit(link, self.hosts_of(member))
        if reason:
            return GoAway.CERTIFICATE, reason
        reason = self.rejection_reason(member)
        return (GoAway.REFUSED, reason) if reason else (None, "")

    def misfit(self, link: InboundLink, hosts: Sequence[str]) -> str:
        """Return why a member's certificate is rejected; empty if it is not."""
        return misfit(
            self.options.tls, link.certificate(), (*hosts, link.remote_host())
        )

    def admitted(self, link: InboundLink) -> None:
        """Register a connection that was accepted."""
        key = (link.sender, link.lane)
        older = self._current.get(key)
        self._current[key] = link
        if older is not None:
            older.abort()
        link.keep_alive()
        self.heard_of(link.sender)

    def departed(self, link: InboundLink) -> None:
        """Remove a closed connection of another member."""
        self.arrivals.discard(link)
        key = (link.sender, link.lane)
        if self._current.get(key) is link:
            del self._current[key]


async def join(options: PeerOptions, handler: PeerHandler) -> TcpPeers:
    """Listen for other members.

    Raises:
        ConfigError: an address or a certificate is invalid; the message names it.
    """
    addresses = peer_addresses(options, parse_url)
    answering = calling = None
    if options.tls is not None:
        answering, calling = peer_contexts(options.tls)
    loop = asyncio.get_running_loop()
    listener = Listener("peer")
    peers = TcpPeers(options, handler, listener, calling)
    await listener.open(addresses, lambda: InboundLink(loop, peers), answering)
    return peers
