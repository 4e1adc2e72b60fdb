"""Fetches the member list from peers before a member first starts.

Invariants:

1. A member joining a running cluster gets its IDs from its peers because, as in etcd,
   the ID of a member added later cannot be derived from its URLs.
2. A member with no data must not start if the cluster has seen it running, because it
   has lost its votes and acknowledged entries. For that reason, members of a new
   cluster also query their peers. If none responds, the log ID check prevents such a
   member from doing any harm (``rebuild``).
3. Empty members do not form a new cluster beside a peer that was restored, because they
   would serve an empty store in its place.
4. An empty member whose initial ID was removed does not bootstrap that ID again. It
   joins, whatever ``--initial-cluster-state`` says.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from itertools import chain, product

from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.common.detached import run_detached
from revstore.common.resolver import resolve_all
from revstore.common.urls import same_urls, url_host
from revstore.errors import ConfigError, TransportError
from revstore.proto import rpc_pb2
from revstore_member.replica.cluster.ids import cluster_id
from revstore_member.replica.peers.peering import (
    MEMBER_LIST_REQUEST,
    OTHER_ORIGIN_ADVICE,
    PeerSettings,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.start import (
    JoinInfo,
    initial_member_id,
    initial_members,
)

LOG = logs.get(__name__)

TIMEOUT_S = 3.0
JOIN_TIMEOUT_S = 10.0
"""Same as etcd's timeout. A joining member cannot start without a response."""

Addresses = Mapping[str, tuple[str, ...]]
"""IP addresses by host."""


async def request_membership(
    settings: MemberSettings, peers: PeerSettings
) -> JoinInfo | None:
    """Return the IDs for a member with no data, or None if its cluster is new.

    Raises:
        ConfigError: the settings do not match the cluster.
    """
    is_joining = settings.initial_cluster_state == "existing"
    timeout_s = JOIN_TIMEOUT_S if is_joining else TIMEOUT_S
    cluster = settings.initial_cluster
    others = [urls for name, urls in cluster.items() if name != settings.name]
    requests = [_request_members(url, peers, timeout_s) for url in chain(*others)]
    responses = [r for r in await asyncio.gather(*requests) if r is not None]
    if responses and peers.transport.capabilities.etcd_peers:
        from revstore_member.server.etcd.old_members import check_versions

        await check_versions(others, peers, TIMEOUT_S)
    if is_joining or any(_has_removed_self(settings, r) for r in responses):
        return _find_self(settings, responses, await _resolve(settings, responses))
    for response in responses:
        _check_cluster_is_new(settings, response)
    return None


async def is_expected_by_peer(settings: MemberSettings, peers: PeerSettings) -> bool:
    """Return whether a running peer lists this member of a new cluster."""
    cluster = settings.initial_cluster
    others = [urls for name, urls in cluster.items() if name != settings.name]
    requests = [_request_members(url, peers, TIMEOUT_S) for url in chain(*others)]
    responses = filter(None, await asyncio.gather(*requests))
    local_id = initial_member_id(settings, initial_members(settings))
    return any(local_id == m.ID for response in responses for m in response.members)


def _has_removed_self(
    settings: MemberSettings, response: rpc_pb2.MemberListResponse
) -> bool:
    """Return whether a peer runs the cluster of the flags, without this member's ID."""
    members = initial_members(settings)
    initial = {member.ID for member in members}
    listed = {member.ID for member in response.members}
    # A restored cluster has another ID, but the same member IDs.
    is_ours = response.header.cluster_id == cluster_id(initial) or initial & listed
    # Until a member has started, the peer may still be applying the initial ones.
    is_complete = any(member.clientURLs for member in response.members)
    is_missing = initial_member_id(settings, members) not in listed
    return bool(is_ours) and is_complete and is_missing


def _check_cluster_is_new(
    settings: MemberSettings, response: rpc_pb2.MemberListResponse
) -> None:
    """Check invariants 2 and 3 against a peer that lists this member."""
    members = initial_members(settings)
    local_id = initial_member_id(settings, members)
    member = next((m for m in response.members if local_id == m.ID), None)
    if member is None:
        return
    _check_never_started(member)
    if response.header.cluster_id != cluster_id(m.ID for m in members):
        raise ConfigError(
            "this member is empty, but a peer was restored from a backup, or has another "
            f"--initial-cluster; {OTHER_ORIGIN_ADVICE}"
        )


async def _request_members(
    url: str, peers: PeerSettings, timeout_s: float
) -> rpc_pb2.MemberListResponse | None:
    try:
        response = await peers.transport.ask(
            url, MEMBER_LIST_REQUEST, peers.tls, timeout_s
        )
        return rpc_pb2.MemberListResponse.FromString(response) if response else None
    except (TransportError, DecodeError) as exc:
        LOG.info("failed to fetch the member list", url=url, reason=f"{exc}")
        return None


async def _resolve(
    settings: MemberSettings, responses: list[rpc_pb2.MemberListResponse]
) -> Addresses:
    """Look up the hosts that the flags and the member lists do not have in common."""
    actual = {url_host(url) for r in responses for m in r.members for url in m.peerURLs}
    listed = {url_host(u) for urls in settings.initial_cluster.values() for u in urls}
    hosts = (actual ^ listed) | (set(map(url_host, settings.peer_urls)) - actual)
    lookups = partial(resolve_all, hosts - {""} if responses else ())
    return await asyncio.wrap_future(run_detached(lookups, "resolver"))


def _find_self(
    settings: MemberSettings,
    responses: list[rpc_pb2.MemberListResponse],
    addresses: Addresses,
) -> JoinInfo:
    """Return this member's IDs (invariant 1)."""
    if not responses:
        raise ConfigError(
            "no cluster member responded; start the others and check the URLs in "
            "--initial-cluster (or use --initial-cluster-state new to form a cluster)"
        )
    local_urls = set(settings.peer_urls)

    def is_local(member: rpc_pb2.Member) -> bool:
        pairs = product(local_urls, member.peerURLs)
        return any(same_urls([ours], [theirs], addresses) for ours, theirs in pairs)

    problem = ""
    for response in responses:
        member = next(filter(is_local, response.members), None)
        if member is None:
            urls = ",".join(sorted(local_urls))
            problem = problem or (
                f"no cluster member has the peer URLs {urls}; add this one first: "
                f"etcdctl member add {settings.name} --peer-urls={urls}"
            )
            continue
        _check_never_started(member)
        problem = _mismatch(settings, response, addresses)
        if not problem:
            others = [
                (m.ID, list(m.peerURLs)) for m in response.members if m.ID != member.ID
            ]
            return JoinInfo(member.ID, response.header.cluster_id, others)
    raise ConfigError(problem)


def _mismatch(
    settings: MemberSettings, response: rpc_pb2.MemberListResponse, addresses: Addresses
) -> str:
    """Describe how --initial-cluster differs from the actual members, if at all."""
    actual = {frozenset(member.peerURLs) for member in response.members}
    missing = set(actual)
    for name, urls in settings.initial_cluster.items():
        matches = {other for other in actual if same_urls(urls, other, addresses)}
        missing -= matches
        if not matches:
            return (
                f"--initial-cluster lists {name}={','.join(sorted(urls))}, which is "
                "not a member of the cluster; see 'etcdctl member list'"
            )
    if missing:
        text = "; ".join(sorted(",".join(sorted(urls)) for urls in missing))
        return f"--initial-cluster is missing {text}; see 'etcdctl member list'"
    return ""


def _check_never_started(member: rpc_pb2.Member) -> None:
    """Check invariant 2. A member has client URLs only once it has started."""
    if member.clientURLs:
        raise ConfigError(
            f"member {member.ID:x} is already part of this cluster, but its data is "
            "missing: remove it with member remove, add it again with member add "
            "and start it with --initial-cluster-state existing"
        )
