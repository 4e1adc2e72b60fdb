"""Describes one start of a member, and derives the IDs for a new log from it."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

from revstore.errors import ConfigError
from revstore.proto import membership_pb2
from revstore_member.replica.cluster import ids
from revstore_member.replica.external import cache
from revstore_member.replica.settings import MemberSettings
from revstore_member.state import migrations
from revstore_member.state.apply import entries

Members = Sequence[membership_pb2.Member]


class JoinInfo(NamedTuple):
    """Identifies a member added to a running cluster. Its log starts out empty."""

    member_id: int
    cluster_id: int
    peers: Sequence[tuple[int, Sequence[str]]] = ()
    """The other members' IDs and peer URLs, as far as they are known."""


class RejoinInfo(JoinInfo):
    """Identifies a member whose new, empty log replaces a damaged one."""


IDS_FROM_LOG = JoinInfo(0, 0)
"""Placeholder for a member that has already joined and has its real IDs in the log.
Finding these zeros in the log means that its first startup was interrupted."""


class Start(NamedTuple):
    """The kind of a start, and all else that differs from one start to the next.

    By default, the member continues with its log, or else founds the configured cluster.
    """

    unix_time: float
    """The time of the start, from which IDs and the member's wall clock are derived."""
    random: Random
    joining: JoinInfo | None = None
    """Set if the member joins a running cluster."""
    external: cache.ExternalStart | None = None
    """Set if the directory only caches an external log."""
    is_force_chosen: bool = False
    """True if the operator has chosen ``force_new_cluster`` for this very start."""
    on_batch: migrations.OnBatch = migrations.go_on
    """Called while data in an older format is converted."""


def initial_identity(
    settings: MemberSettings, start: Start, has_log: bool
) -> tuple[Members, bytes]:
    """Return the initial members and the metadata to use if the log is new."""
    joining = start.joining
    initial: Members = []
    local_id, cluster_id, _ = joining or IDS_FROM_LOG
    if joining is None and settings.initial_cluster_state != "existing":
        # As in etcd, the flags need not fit each other once the member has a log.
        initial = _listed_members(settings) if has_log else initial_members(settings)
        local_id = 0 if has_log else initial_member_id(settings, initial)
        cluster_id = ids.cluster_id(member.ID for member in initial)
    log_id = ids.log_id(
        local_id, start.unix_time, replacement=isinstance(joining, RejoinInfo)
    )
    return initial, entries.encode_metadata(local_id, cluster_id, log_id)


def initial_members(settings: MemberSettings) -> list[membership_pb2.Member]:
    """Return a new cluster's members. Raises: ConfigError."""
    cluster = dict(settings.initial_cluster) or {settings.name: settings.peer_urls}
    local_urls = cluster.get(settings.name)
    if local_urls is None:
        raise ConfigError(
            f"--initial-cluster does not contain this member {settings.name!r}; it "
            f"lists {', '.join(sorted(cluster))}"
        )
    if local_urls == settings.peer_urls:
        return _listed_members(settings)
    from revstore.common.urls import same_urls  # An embedded store needs no resolver.

    if not same_urls(local_urls, settings.peer_urls):
        raise ConfigError(
            f"--initial-cluster has {settings.name}={','.join(local_urls)} but "
            f"--initial-advertise-peer-urls is {','.join(settings.peer_urls)}; "
            "they must match"
        )
    return _listed_members(settings)


def initial_member_id(settings: MemberSettings, members: Members) -> int:
    """Return the ID of the initial member with the configured name."""
    by_name = {member.member_attributes.name: member.ID for member in members}
    return by_name[settings.name]


def _listed_members(settings: MemberSettings) -> list[membership_pb2.Member]:
    cluster = dict(settings.initial_cluster) or {settings.name: settings.peer_urls}
    members = [
        membership_pb2.Member(
            ID=ids.member_id(urls, settings.cluster_token),
            raft_attributes=membership_pb2.RaftAttributes(peer_urls=sorted(urls)),
            member_attributes=membership_pb2.Attributes(name=name),
        )
        for name, urls in cluster.items()
    ]
    return sorted(members, key=lambda member: member.ID)
