"""The "etcd" transport; it connects members, but does not serve clients."""

from __future__ import annotations

import msgspec
from aiohttp import ClientError

from revstore.errors import ConfigError, TransportError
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
from revstore_etcd.peers import MemberLinks, client_session, parse_address
from revstore_etcd.plugin import CAPABILITIES
from revstore_net.peers.asking import asking
from revstore_net.tls import peer_contexts


class EtcdTransport(PeerTransport):
    """See ``revstore.interfaces.etcd_peers`` for the contract."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> ClientServer:
        raise ConfigError(
            "the transport 'etcd' is for members; serve clients with 'grpc'"
        )

    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        peers = MemberLinks(options, handler)
        await peers.listen()
        return peers

    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        """Return the member list, regardless of the request (E-04)."""
        address = parse_address(url)
        async with asking(address, question, tls, timeout_s) as used:
            context = None if used is None else peer_contexts(used)[1]
            async with client_session(context, used) as session:
                try:
                    async with session.get(f"{url}/members") as response:
                        cluster = response.headers.get(identity.CLUSTER, "")
                        return _member_list(await response.read(), cluster)
                except ClientError as exc:
                    raise TransportError(f"{url!r} cannot be reached: {exc}") from exc


class _Member(msgspec.Struct):
    """A member in etcd's JSON format."""

    id: int
    peerURLs: list[str] | None = None  # noqa: N815 - the name in JSON
    name: str = ""
    clientURLs: list[str] | None = None  # noqa: N815 - the name in JSON
    isLearner: bool = False  # noqa: N815 - the name in JSON


def _member_list(body: bytes, cluster: str) -> bytes:
    """Convert etcd's response to a MemberListResponse. Raises: TransportError."""
    answer = rpc_pb2.MemberListResponse()
    answer.header.cluster_id = identity.read_id(cluster)
    try:
        listed = msgspec.json.decode(body, type=list[_Member])
    except msgspec.MsgspecError as exc:
        raise TransportError(f"the response is not a member list: {exc}") from exc
    for member in listed:
        answer.members.add(
            ID=member.id,
            name=member.name,
            peerURLs=member.peerURLs,
            clientURLs=member.clientURLs,
            isLearner=member.isLearner,
        )
    return answer.SerializeToString()
