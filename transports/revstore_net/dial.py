"""Connects to an address."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import TypeVar

from revstore.errors import TransportError
from revstore.interfaces.peers import PeerTls
from revstore_net.addresses import Address
from revstore_net.listen import CLOSE_S
from revstore_net.tls import peer_objection

ProtocolT = TypeVar("ProtocolT", bound=asyncio.Protocol)


async def dial(
    address: Address,
    factory: Callable[[], ProtocolT],
    context: ssl.SSLContext | None,
    server_name: str = "",
) -> ProtocolT:
    """Connect; ``server_name`` replaces the address's host for TLS.

    Raises:
        OSError: the connection or the TLS handshake failed.
    """
    loop = asyncio.get_running_loop()
    if address.path:
        _, protocol = await loop.create_unix_connection(factory, address.path)
        return protocol
    _, protocol = await loop.create_connection(
        factory,
        address.host,
        address.port,
        ssl=context if address.tls else None,
        server_hostname=(server_name or address.host) if address.tls else None,
        ssl_shutdown_timeout=CLOSE_S if address.tls else None,
    )
    return protocol


def check_names(
    transport: asyncio.BaseTransport | None, address: Address, tls: PeerTls | None
) -> None:
    """Check the certificate of a member that this one has connected to.

    The TLS context has already verified the chain and the address.

    Raises:
        TransportError: a list of allowed names or the revocation list rejects it.
    """
    if tls is None or transport is None or not address.tls or tls.self_signed:
        return
    reason = peer_objection(tls, transport.get_extra_info("peercert") or {})
    if reason:
        raise TransportError(f"the certificate of {address.url} was rejected: {reason}")
