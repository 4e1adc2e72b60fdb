"""Immutable values that describe a cluster: members, status, alarms, permissions."""

from __future__ import annotations

from typing import Any

import msgspec

from revstore.common.alarm_names import alarm_name
from revstore.proto import auth_pb2, rpc_pb2


class Member(msgspec.Struct, frozen=True):
    """A member of the cluster."""

    id: int
    name: str
    """Empty until the member has started."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False


class Status(msgspec.Struct, frozen=True):
    """The status of one member."""

    member_id: int
    version: str
    db_size: int
    db_size_in_use: int
    leader: int
    """The leader's member ID, or 0 if there is no leader."""
    raft_index: int
    raft_term: int
    raft_applied_index: int
    revision: int
    errors: tuple[str, ...] = ()
    is_learner: bool = False
    db_size_quota: int = 0
    storage_version: str = ""

    @property
    def is_leader(self) -> bool:
        """True if this member is the leader."""
        return self.leader == self.member_id


class Alarm(msgspec.Struct, frozen=True):
    """An active alarm on a member."""

    member_id: int
    kind: str
    """"NOSPACE" or "CORRUPT"."""


class Permission(msgspec.Struct, frozen=True):
    """A role's access to a key range."""

    kind: str
    """"READ", "WRITE" or "READWRITE"."""
    key: bytes
    end: bytes = b""
    """Exclusive end of the range, as in etcd's API; empty for a single key."""


class AuthStatus(msgspec.Struct, frozen=True):
    """A cluster's authentication status."""

    enabled: bool
    revision: int


def decode_member(member: rpc_pb2.Member) -> Member:
    peer_urls, client_urls = tuple(member.peerURLs), tuple(member.clientURLs)
    return Member(member.ID, member.name, peer_urls, client_urls, member.isLearner)


def decode_members(response: Any) -> tuple[Member, ...]:
    """Decode the member list that every Cluster response carries."""
    return tuple(map(decode_member, response.members))


def decode_status(response: rpc_pb2.StatusResponse) -> Status:
    return Status(
        response.header.member_id,
        response.version,
        response.dbSize,
        response.dbSizeInUse,
        response.leader,
        response.raftIndex,
        response.raftTerm,
        response.raftAppliedIndex,
        response.header.revision,
        tuple(response.errors),
        response.isLearner,
        response.dbSizeQuota,
        response.storageVersion,
    )


def decode_alarms(response: rpc_pb2.AlarmResponse) -> tuple[Alarm, ...]:
    return tuple(
        Alarm(alarm.memberID, alarm_name(alarm.alarm)) for alarm in response.alarms
    )


def decode_permission(permission: auth_pb2.Permission) -> Permission:
    kind = auth_pb2.Permission.Type.Name(permission.permType)
    return Permission(kind, permission.key, permission.range_end)
