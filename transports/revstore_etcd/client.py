"""Sends HTTP requests to other members."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterable, Callable

from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector, TraceConfig
from aiohttp.abc import AbstractResolver, ResolveResult

from revstore.errors import TransportError
from revstore.interfaces.etcd_peers import HttpReply
from revstore.interfaces.peers import PeerOptions
from revstore_etcd.identity import request_headers
from revstore_net.link import resolve
from revstore_net.peers.dialer import Dialer
from revstore_net.peers.lanes import Peer

READ_BUFFER_BYTES = 1 << 20


class PeerClient:
    """A member's HTTP client, which tries each address of a peer in turn."""

    def __init__(
        self,
        options: PeerOptions,
        dialer: Dialer,
        find_peer: Callable[[int], Peer | None],
    ) -> None:
        self.session = client_session(dialer)
        self._options = options
        self._find_peer = find_peer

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
        """See ``EtcdPeers.request``."""
        peer = self._find_peer(member)
        if peer is None:
            raise TransportError(f"member {member:x} is not known; nothing was sent")
        headers = request_headers(self._options, member)
        if token:
            headers["Authorization"] = token
        timeout = ClientTimeout(
            sock_connect=self._options.connect_timeout_s, sock_read=response_timeout_s
        )
        error: Exception = TransportError("the member has no addresses")
        for address in peer.addresses:
            try:
                async with self.session.request(
                    method,
                    address.url + path,
                    data=body or None,
                    headers=headers,
                    timeout=timeout,
                    allow_redirects=False,
                ) as response:
                    return HttpReply(response.status, await response.read())
            except (OSError, ClientError, TimeoutError) as exc:
                error = exc
                if not isinstance(body, bytes):
                    # Part of the body has been sent, so the request cannot be retried.
                    break
        raise TransportError(f"member {member:x} cannot be reached: {error}") from error


def client_session(dialer: Dialer) -> ClientSession:
    """Create an HTTP client that uses the dialer's TLS settings."""
    context, hooks = dialer.context, []
    if context is not None:
        context.verifier = dialer.rules.error if dialer.rules else None

        async def refresh(*_: object) -> None:
            await context.refresh()

        hooks = [TraceConfig()]
        hooks[0].on_connection_create_start.append(refresh)
    return ClientSession(
        connector=TCPConnector(
            limit=0, ssl=context or False, resolver=_Resolver(), use_dns_cache=False
        ),
        read_bufsize=READ_BUFFER_BYTES,
        auto_decompress=False,
        trace_configs=hooks,
    )


class _Resolver(AbstractResolver):
    """Replaces aiohttp's resolver, whose thread pool dead names can fill."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST,
            )
            for address in await resolve(host)
        ]

    async def close(self) -> None:
        """Do nothing, because lookups end on their own."""
