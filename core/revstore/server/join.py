"""Requests the member list from other members before the first start of a member.

Invariants:

1. A member that joins a running cluster gets its ids from the others, because the id of
   a member that was added later cannot be computed from its URLs (etcd membership).
2. A member does not start if the cluster has seen it running before, because it has
   lost its data, including votes and acknowledged entries. So members of a new cluster
   also send the request. If no member responds, the log id makes such a member harmless
   (``lost_log``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.errors import ConfigError, TransportError
from revstore.proto import rpc_pb2
from revstore.replica.ids import cluster_id
from revstore.replica.peers.peering import MEMBER_LIST_REQUEST, PeerSettings
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.bootstrap import (
    JoinInfo,
    initial_member_id,
    initial_members,
)

LOG = logs.get(__name__)

TIMEOUT_S = 3.0
JOIN_TIMEOUT_S = 10.0
"""As in etcd. A joining member cannot start without a response."""


async def request_membership(
    settings: MemberSettings, peers: PeerSettings
) -> JoinInfo | None:
    """Return the ids for a member without data; None if its cluster is new.

    Raises:
        ConfigError: the settings do not match the cluster; the message explains what to
            do.
    """
    others = {
        name: urls
        for name, urls in settings.initial_cluster.items()
        if name != settings.name
    }
    is_joining = settings.initial_cluster_state == "existing"
    responses = await _member_lists(
        others, peers, JOIN_TIMEOUT_S if is_joining else TIMEOUT_S
    )
    if is_joining:
        return _joining(settings, responses)
    _reject_known(settings, responses)
    return None


async def _member_lists(
    others: Mapping[str, Sequence[str]], peers: PeerSettings, timeout_s: float
) -> list[rpc_pb2.MemberListResponse]:
    urls = [url for group in others.values() for url in group]
    responses = await asyncio.gather(
        *(_request_members(url, peers, timeout_s) for url in urls)
    )
    return [response for response in responses if response is not None]


async def _request_members(
    url: str, peers: PeerSettings, timeout_s: float
) -> rpc_pb2.MemberListResponse | None:
    try:
        response = await peers.transport.ask(
            url, MEMBER_LIST_REQUEST, peers.tls, timeout_s
        )
        return rpc_pb2.MemberListResponse.FromString(response) if response else None
    except (TransportError, DecodeError) as exc:
        LOG.info(
            "no response to a request for the member list", url=url, reason=f"{exc}"
        )
        return None


def _joining(
    settings: MemberSettings, responses: list[rpc_pb2.MemberListResponse]
) -> JoinInfo:
    """Return the ids of this member (invariant 1)."""
    if not responses:
        raise ConfigError(
            "no member of the cluster responded; start them, and check the URLs in "
            "--initial-cluster (or use --initial-cluster-state new to form a cluster)"
        )
    own_urls = set(settings.peer_urls)
    problem = ""
    for response in responses:
        member = next((m for m in response.members if own_urls & set(m.peerURLs)), None)
        if member is None:
            problem = problem or (
                "no member of the cluster has the peer URLs "
                f"{', '.join(sorted(own_urls))}; add this one first: "
                "etcdctl member add "
                f"{settings.name} --peer-urls={','.join(sorted(own_urls))}"
            )
            continue
        _reject_running(member)
        problem = _mismatch(settings, response)
        if not problem:
            return JoinInfo(member.ID, response.header.cluster_id)
    raise ConfigError(problem)


def _mismatch(settings: MemberSettings, response: rpc_pb2.MemberListResponse) -> str:
    """Describe how --initial-cluster differs from the members; empty if equal."""
    actual = {frozenset(member.peerURLs) for member in response.members}
    configured = {
        frozenset(urls): name for name, urls in settings.initial_cluster.items()
    }
    for urls, name in configured.items():
        if urls not in actual:
            return (
                f"--initial-cluster names {name}={','.join(sorted(urls))}, which is "
                "not a member of the cluster; use the members of 'etcdctl member list'"
            )
    missing = actual - configured.keys()
    if missing:
        text = "; ".join(sorted(",".join(sorted(urls)) for urls in missing))
        return (
            f"--initial-cluster does not contain the member at {text}; use all members "
            "of 'etcdctl member list'"
        )
    return ""


def _reject_known(
    settings: MemberSettings, responses: list[rpc_pb2.MemberListResponse]
) -> None:
    """Check invariant 2 for a new cluster."""
    members = initial_members(settings)
    own_cluster_id = cluster_id(member.ID for member in members)
    own_id = initial_member_id(settings, members)
    for response in responses:
        if response.header.cluster_id != own_cluster_id:
            continue
        known = next((m for m in response.members if own_id == m.ID), None)
        if known is not None:
            _reject_running(known)


def _reject_running(member: rpc_pb2.Member) -> None:
    """Check invariant 2. A member has client URLs after it has served requests."""
    if member.clientURLs:
        raise ConfigError(
            f"member {member.ID:x} is already part of this cluster, but its data is "
            "missing: remove it with member remove, add it again with member add "
            "and start it with --initial-cluster-state existing"
        )
