"""The leader sets the cluster version to the lowest minor version among the members.

etcd servers reject clients until the cluster has a version
(etcdserver/version/monitor.go). During a downgrade, it is the downgrade's target.
"""

from __future__ import annotations

import asyncio
import re

import msgspec

from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import membership_pb2
from revstore.types import ApplyResult
from revstore.version import ETCD_API_VERSION
from revstore_member.replica.replica import Replica
from revstore_member.server.etcd.calls import EtcdCalls
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

INTERVAL_S = 4.0
FALLBACK_VERSION = (3, 0)
"""The version to assume if a member does not respond."""


class Versions(msgspec.Struct):
    """The response to ``/version``."""

    etcdserver: str
    etcdcluster: str = ""


async def monitor_version(replica: Replica, calls: EtcdCalls) -> None:
    """Keep the cluster version up to date whenever this member is the leader."""
    while not replica.stopped:
        if replica.is_leader:
            lowest = await _lowest_version(replica, calls)
            current = replica.cluster.version
            target = replica.cluster.downgrade_target()
            if (version := next_version(current, lowest, target)) != current:
                LOG.info("updating cluster version", version=version, before=current)
                request = membership_pb2.ClusterVersionSetRequest(ver=version)
                replica.proposer.propose_as_leader(
                    Tag.CLUSTER_VERSION_SET, request, _log_failure
                )
        # Poll faster at first, while etcd members are still rejecting clients.
        await asyncio.sleep(INTERVAL_S if replica.cluster.version else INTERVAL_S / 10)


def next_version(current: str, lowest: tuple[int, int] | None, target: str) -> str:
    """Return the version that the cluster should have; ``target`` is a downgrade's."""
    if not current:
        return "{}.{}.0".format(*(lowest or FALLBACK_VERSION))
    if lowest is None:
        return current
    if target:
        # An etcd member has accepted the request, and its client waits for the result.
        major, minor = lowest
        return target if major_minor(target) == (major, minor - 1) else current
    return "{}.{}.0".format(*lowest) if lowest > major_minor(current) else current


async def _lowest_version(replica: Replica, calls: EtcdCalls) -> tuple[int, int] | None:
    """Return the lowest version, or None if any member fails to respond."""
    versions = [ETCD_API_VERSION]
    try:
        for member_id in {m.ID for m in replica.members()} - {replica.member_id}:
            reply = await calls.request(member_id, "GET", "/version")
            versions.append(msgspec.json.decode(reply.body, type=Versions).etcdserver)
    except (ApiError, msgspec.MsgspecError):
        return None
    return min(map(major_minor, versions))


def major_minor(version: str) -> tuple[int, int]:
    """Parse a version; text such as "not_decided" gives (0, 0)."""
    match = re.match(r"(\d+)\.(\d+)", version)
    return (int(match[1]), int(match[2])) if match else (0, 0)


def _log_failure(outcome: ApplyResult | ApiError) -> None:
    if isinstance(outcome, ApiError):
        LOG.warn("failed to set the cluster version", error=outcome.message)
