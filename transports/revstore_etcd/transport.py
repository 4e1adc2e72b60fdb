"""Entry points for the "etcd" transport, which is for peers only."""

from __future__ import annotations

import msgspec
from aiohttp import ClientError

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.etcd_peers import VERSION_REQUEST
from revstore.interfaces.peers import (
    PeerHandler,
    PeerOptions,
    Peers,
    PeerTls,
    PeerTransport,
)
from revstore.interfaces.transport import ClientServer, ServeOptions, ServiceTable
from revstore.proto import rpc_pb2
from revstore_etcd import identity
from revstore_etcd.client import client_session
from revstore_etcd.declarations import CAPABILITIES
from revstore_etcd.peers import RaftHttpPeers, parse_address
from revstore_net.peers.dialer import query_dialer


class EtcdTransport(PeerTransport):
    """See ``revstore.interfaces.etcd_peers`` for the contract."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> ClientServer:
        raise ConfigError("the 'etcd' transport cannot serve clients; use 'grpc'")

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        return await RaftHttpPeers(options, handler).listen()

    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        """Return the versions or the member list (E-04)."""
        path = "/version" if question == VERSION_REQUEST else "/members"
        try:
            async with (
                query_dialer(parse_address(url), question, tls, timeout_s) as dialer,
                client_session(dialer) as session,
                session.get(url + path) as response,
            ):
                if question == VERSION_REQUEST:
                    return await response.read()
                cluster = response.headers.get(identity.CLUSTER, "")
                return _member_list(await response.read(), cluster)
        except ClientError as exc:
            raise TransportError(f"{url!r} cannot be reached: {exc}") from exc


class _Member(msgspec.Struct):
    """A member in etcd's JSON format."""

    id: int
    peerURLs: list[str] | None = None  # noqa: N815 - JSON field name
    name: str = ""
    clientURLs: list[str] | None = None  # noqa: N815 - JSON field name
    isLearner: bool = False  # noqa: N815 - JSON field name


def _member_list(body: bytes, cluster: str) -> bytes:
    """Convert etcd's response to a MemberListResponse. Raises: TransportError."""
    response = rpc_pb2.MemberListResponse()
    response.header.cluster_id = identity.parse_id(cluster)
    try:
        members = msgspec.json.decode(body, type=list[_Member])
    except msgspec.MsgspecError as exc:
        raise TransportError(f"the response is not a member list: {exc}") from exc
    for member in members:
        response.members.add(
            ID=member.id,
            name=member.name,
            peerURLs=member.peerURLs,
            clientURLs=member.clientURLs,
            isLearner=member.isLearner,
        )
    return response.SerializeToString()
