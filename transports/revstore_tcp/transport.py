"""The "tcp" transport: ``FramedTransport`` on the event loop's own sockets."""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.interfaces.channel import BlockingLink
from revstore_net.addresses import Address
from revstore_net.link import SOCKETS, Connector
from revstore_tcp.base import FramedTransport
from revstore_tcp.declarations import CAPABILITIES
from revstore_tcp.link import parse_tcp_url

if TYPE_CHECKING:
    from revstore_net.listen import Audience, BaseListener


class TcpTransport(FramedTransport):
    """Serves clients and connects members over plain sockets.

    The event loop calls the protocol directly, without ``listen`` and ``connect``.
    """

    capabilities = CAPABILITIES

    def dial_blocking(self, url: str, timeout_s: float | None) -> BlockingLink:
        from revstore_tcp.blocking import TcpBlockingLink

        return TcpBlockingLink(parse_tcp_url(url).path, timeout_s)

    def _parse_address(self, url: str) -> Address:
        return parse_tcp_url(url)

    def _make_listener(self, audience: Audience) -> BaseListener:
        from revstore_net.listen import Listener

        return Listener(audience)

    def _make_connector(self) -> Connector:
        return SOCKETS
