"""The protocol-independent part of ``Peers``.

Invariants:

1. Every lane has its own connection in each direction, so a stalled lane never blocks
   another (P-05).
2. Handler callbacks are invoked only from this module, never after ``close`` (P-12),
   and never re-entrantly from a method that the handler called.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Self
from weakref import WeakSet

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import (
    OTHER_CLUSTER,
    QUESTION_BYTES_MAX,
    REMOVED,
    IncomingStream,
    Lane,
    OutgoingStream,
    PeerHandler,
    PeerOptions,
    Peers,
    PeerStats,
)
from revstore.interfaces.plugin_tools import (
    QUESTION_SENDER,
    QuestionSender,
    get_logger,
)
from revstore_net.addresses import Address, ParseUrl
from revstore_net.errors import ProtocolError
from revstore_net.link import CLOSE_S, SOCKETS, BaseLink, Connector, wait_all
from revstore_net.listen import BaseListener, Listener, listen_addresses
from revstore_net.name_and_crl_checks import (
    Certificate,
    address_error,
    common_name,
    dns_names,
)
from revstore_net.peers.caller_names import CallerNames, CheckedConnection
from revstore_net.peers.dialer import Dialer
from revstore_net.peers.lanes import BaseLane, LaneContext, Peer

_log = get_logger(__name__)


STOPPING = "the member is stopping"


class BasePeers(Peers):
    """Tracks peers and dispatches callbacks. Subclasses supply the wire protocol."""

    alpn: Sequence[str] = ()
    meta_bytes_max: int
    """Size limit for a stream's metadata, which is never fragmented."""

    def __init__(
        self,
        options: PeerOptions,
        handler: PeerHandler,
        parse_url: ParseUrl,
        listener: BaseListener | None = None,
        connector: Connector = SOCKETS,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.options = options
        self.closed = False
        self._handler = handler
        self._parse_url = parse_url
        self._peers: dict[int, Peer] = {}
        self._removed: set[int] = set()
        self._unreachable: set[int] = set()
        self._tasks: set[asyncio.Future[None]] = set()
        self._listener = listener or Listener("peer")
        self._caller_names = CallerNames(self._needs_no_lookup)
        self._held: WeakSet[CheckedConnection] = WeakSet()
        self._server_context = client_context = None
        if options.tls is not None:
            from revstore_net.tls import peer_contexts

            self._server_context, client_context = peer_contexts(options.tls, self.alpn)
        self.dialer = Dialer(options.tls, client_context, connector)

    @abstractmethod
    def make_lane(self, peer: Peer, kind: Lane) -> BaseLane:
        """Create an outgoing lane without starting it."""

    @abstractmethod
    def _make_protocol(self) -> asyncio.Protocol:
        """Create the protocol for an incoming connection."""

    @abstractmethod
    def _disconnect_inbound(self, member: int) -> None:
        """Close the connections from a removed member."""

    @abstractmethod
    async def _close_inbound(self) -> None:
        """Close all incoming connections."""

    async def listen(self) -> Self:
        """Start accepting connections. Raises: ConfigError."""
        try:
            addresses = listen_addresses(self.options, self._parse_url)
            await self._listener.start(
                addresses, self._accept_connection, self._server_context
            )
        except BaseException:
            await self.close()
            raise
        return self

    async def close(self) -> None:
        if self.closed:
            return
        self.closed = True
        for peer in self._peers.values():
            for lane in peer.lanes:
                lane.close("this member is stopping")
        self._peers.clear()
        self._listener.close()
        await self._listener.wait_closed()
        for connection in self._held:
            if connection.check is not None:
                connection.check.cancel()
                self.track(connection.check)
        await self._close_inbound()
        # Wait twice, because a cancelled lane may start a task to close its socket.
        for _ in range(2):
            await wait_all(self._tasks, 2 * CLOSE_S)
        await self.dialer.connector.release()
        await self._listener.release()

    def addresses(self) -> Sequence[str]:
        return tuple(self._listener.urls)

    def set_peer(self, member: int, urls: Sequence[str]) -> None:
        if not urls:
            raise ConfigError(f"member {member:x} has no URL; specify at least one")
        addresses = [self._parse_url(url) for url in urls]
        if any(address.tls for address in addresses) and self.options.tls is None:
            raise ConfigError(
                f"member {member:x} requires TLS, but this member has no "
                "certificate; set the peer certificate, key and trusted CA"
            )
        if self.closed:
            return
        self._removed.discard(member)
        peer = self._peers.get(member)
        if peer is None:
            peer = self._peers[member] = self._make_peer(member, addresses)
            peer.lanes[Lane.CONTROL].start()
            peer.lanes[Lane.LOG].start()
        elif addresses != peer.addresses:
            peer.addresses = addresses
            for lane in peer.lanes:
                lane.restart()

    def remove_peer(self, member: int) -> None:
        self._removed.add(member)
        peer = self._peers.pop(member, None)
        if peer is not None:
            for lane in peer.lanes:
                lane.close(REMOVED)
        self._disconnect_inbound(member)

    def send(self, to: int, lane: Lane, payload: bytes) -> bool:
        peer = self._peers.get(to)
        if peer is not None and peer.lanes[lane].send(payload):
            peer.sent_messages += 1
            peer.sent_bytes += len(payload)
            return True
        if peer is not None:
            peer.dropped_messages += 1
        self.report_unreachable(to)
        return False

    async def open_stream(self, to: int, meta: bytes) -> OutgoingStream:
        peer = self._peers.get(to)
        if peer is None:
            raise TransportError(f"member {to:x} is not known; nothing was sent")
        if len(meta) > self.meta_bytes_max:
            raise TransportError(f"stream metadata too large ({len(meta)} bytes)")
        return await peer.lanes[Lane.BULK].open_stream(meta)

    def stats(self, member: int) -> PeerStats:
        peer = self._peers.get(member)
        return peer.stats() if peer is not None else PeerStats()

    def peer(self, member: int) -> Peer | None:
        """Return the peer with this id, or None if it is unknown."""
        return self._peers.get(member)

    def _make_peer(self, member: int, addresses: list[Address]) -> Peer:
        context = LaneContext(
            loop=self.loop,
            options=self.options,
            dialer=self.dialer,
            track=self.track,
            report_unreachable=self.report_unreachable,
            report_rejected=self.report_rejected,
        )
        return Peer(context, member, addresses, self.make_lane)

    def _accept_connection(self) -> asyncio.Protocol:
        tls = self.options.tls
        if tls is None or tls.skip_client_san_verification:
            return self._make_protocol()
        connection = CheckedConnection(self._caller_names, self._make_protocol)
        self._held.add(connection)
        return connection

    def _needs_no_lookup(self, certificate: Certificate, address: str) -> bool:
        hosts = (address, *self._hosts_of(0))
        return not dns_names(certificate) or not address_error(certificate, hosts)

    def _hosts_of(self, member: int) -> list[str]:
        """Return a peer's hosts, or all known hosts if there is no such peer."""
        if peer := self._peers.get(member):
            return [address.host for address in peer.addresses]
        hosts = [a.host for peer in self._peers.values() for a in peer.addresses]
        return hosts + list(self.options.tls.member_hosts if self.options.tls else ())

    # Called by lanes and connections.

    def track(self, work: Awaitable[None]) -> asyncio.Future[None]:
        """Run ``work`` in the background. ``close`` waits for it to finish."""
        task = asyncio.ensure_future(work, loop=self.loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def certificate_error(
        self, member: int, certificate: Certificate | None, address: str
    ) -> str:
        """Return the reason to reject a caller's certificate, or "".

        It must match the source ``address``, directly or through DNS, or one of the
        member's URLs. If the member is unknown or 0, any member's URL will do.
        """
        tls, context = self.options.tls, self._server_context
        if tls is None or context is None or not certificate:
            return ""  # Callers only present a certificate if there is a trusted CA.
        reason = context.rules.error(certificate) if context.rules else ""
        # A Unix socket has no source address.
        if not reason and address and not tls.skip_client_san_verification:
            reason = address_error(certificate, (address, *self._hosts_of(member)))
            if reason and self._caller_names.is_confirmed(certificate, address):
                reason = ""
        return f"the certificate was rejected: {reason}" if reason else ""

    def addressing_error(self, cluster_id: int, to: int, sender: int) -> str:
        """Return the reason a call is misaddressed, or "" (P-07)."""
        options = self.options
        if cluster_id != options.cluster_id:
            if to == options.member_id:
                report = self._handler.on_other_cluster
                self.loop.call_soon(self._notify, report, sender)
            return (
                f"{OTHER_CLUSTER}: the caller is in cluster {cluster_id:x}, "
                f"but this member is in {options.cluster_id:x}"
            )
        if to != options.member_id:
            return (
                f"member id mismatch: the call is for member {to:x}, "
                f"but this is member {options.member_id:x}"
            )
        if sender in (0, options.member_id):
            return f"the caller claims to be member {sender:x}"
        return ""

    def rejection_reason(self, member: int) -> str:
        """Return the reason to reject an authenticated member, or "" (P-08)."""
        if member in self._removed:
            return REMOVED
        try:
            return self._handler.admit(member)
        except Exception:
            _log.exception(
                "unhandled exception while checking a member", member=f"{member:x}"
            )
            return "internal error on the remote member; see its log"

    def on_contact(self, member: int) -> None:
        """Reconnect immediately to a member that has just contacted us."""
        peer = self._peers.get(member)
        if peer is not None:
            for lane in peer.lanes:
                lane.retry_now()

    def handle_query(self, query: bytes, link: BaseLink) -> bytes:
        """Respond to a server that has not joined yet (P-15). Raises: ProtocolError."""
        if self.closed or len(query) > QUESTION_BYTES_MAX:
            raise ProtocolError(STOPPING if self.closed else "query too large")
        if reason := self.certificate_error(0, link.certificate(), link.peer_host):
            raise ProtocolError(reason)
        sender = QuestionSender(link.peer_name, common_name(link.certificate()))
        previous = QUESTION_SENDER.set(sender)
        try:
            response = self._handler.on_question(query)
        except Exception:
            _log.exception("unhandled exception while handling a query")
            return b""
        finally:
            QUESTION_SENDER.reset(previous)
        if len(response) > QUESTION_BYTES_MAX:
            raise ProtocolError(f"response too large ({len(response)} bytes)")
        return response

    def count_received(self, sender: int, size: int) -> None:
        """Update the sender's statistics for one message or chunk."""
        peer = self._peers.get(sender)
        if peer is not None:
            peer.received_messages += 1
            peer.received_bytes += size

    def deliver(self, sender: int, lane: Lane, payload: bytes) -> None:
        """Pass a message to the handler."""
        if self.closed or sender in self._removed:
            return
        self.count_received(sender, len(payload))
        try:
            self._handler.on_message(sender, lane, payload)
        except Exception:
            _log.exception(
                "unhandled exception while receiving a message", member=f"{sender:x}"
            )

    def deliver_stream(self, stream: IncomingStream) -> None:
        """Pass an incoming stream to the handler."""
        if self.closed:
            return
        try:
            self._handler.on_stream(stream)
        except Exception:
            _log.exception(
                "unhandled exception while receiving a stream",
                member=f"{stream.sender:x}",
            )
            stream.refuse("internal error on the receiving member; see its log")

    def report_unreachable(self, member: int) -> None:
        """Report lost messages, at most once per event loop iteration (P-04)."""
        if not self.closed and member not in self._unreachable:
            self._unreachable.add(member)
            self.loop.call_soon(self._unreachable.discard, member)
            self.loop.call_soon(self._notify, self._handler.on_unreachable, member)

    def report_rejected(self, member: int, reason: str) -> None:
        """Report that a peer has rejected this member."""
        self.loop.call_soon(self._notify, self._handler.on_refused, member, reason)

    def _notify(self, callback: Callable[..., None], *args: object) -> None:
        if not self.closed:
            try:
                callback(*args)
            except Exception:
                _log.exception("unhandled exception in a peer callback")


def log_rejection(member: int, peer: str, reason: str, **fields: str) -> None:
    """Log that a connection from another member was rejected (P-07)."""
    _log.warn(
        "rejected a member", member=f"{member:x}", peer=peer, reason=reason, **fields
    )
