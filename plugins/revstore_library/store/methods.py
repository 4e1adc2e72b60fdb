"""The path, response type and retry policy of each RPC.

The policies follow etcd's clientv3/retry.go, except that granting a lease with a given
ID is not repeatable, since the second call would fail.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Generic, NamedTuple, TypeVar

from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import health_pb2, rpc_pb2

Response = TypeVar("Response", bound=Message)


class RetryPolicy(StrEnum):
    """Defines when a failed call may be sent again; the client applies it."""

    REPEATABLE = "repeatable"
    """For reads, and for writes that can safely be executed twice."""
    NON_REPEATABLE = "non-repeatable"
    """For writes proposed by the receiving member; retried only if not executed."""
    FORWARDED = "forwarded"
    """For writes forwarded to the leader, which may have run despite an error."""
    STREAM = "stream"
    """For streams, which resume where they left off."""


class Method(NamedTuple, Generic[Response]):
    """A unary method."""

    path: str
    response: type[Response]
    policy: RetryPolicy
    already_done: ApiError | None = None
    """If a retry returns this error, an earlier attempt succeeded."""
    is_cleanup: bool = False
    """Others may be waiting for it, so it is retried after ``too many requests`` too."""


_KV = "/etcdserverpb.KV/"
_LEASE = "/etcdserverpb.Lease/Lease"
_MEMBER = "/etcdserverpb.Cluster/Member"
_MAINTENANCE = "/etcdserverpb.Maintenance/"
_REPEATABLE = RetryPolicy.REPEATABLE
_NON_REPEATABLE = RetryPolicy.NON_REPEATABLE
_FORWARDED = RetryPolicy.FORWARDED

RANGE = Method(_KV + "Range", rpc_pb2.RangeResponse, _REPEATABLE)
PUT = Method(_KV + "Put", rpc_pb2.PutResponse, _NON_REPEATABLE)
DELETE = Method(_KV + "DeleteRange", rpc_pb2.DeleteRangeResponse, _NON_REPEATABLE)
TXN = Method(_KV + "Txn", rpc_pb2.TxnResponse, _NON_REPEATABLE)
READ_TXN = TXN._replace(policy=_REPEATABLE)
COMPACT = Method(_KV + "Compact", rpc_pb2.CompactionResponse, _NON_REPEATABLE)

GRANT = Method(_LEASE + "Grant", rpc_pb2.LeaseGrantResponse, _REPEATABLE)
GRANT_ID = GRANT._replace(policy=_NON_REPEATABLE)
REVOKE = Method(
    _LEASE + "Revoke",
    rpc_pb2.LeaseRevokeResponse,
    _REPEATABLE,
    errors.LEASE_NOT_FOUND,
    is_cleanup=True,
)
TIME_TO_LIVE = Method(
    _LEASE + "TimeToLive", rpc_pb2.LeaseTimeToLiveResponse, _REPEATABLE
)
LEASES = Method(_LEASE + "Leases", rpc_pb2.LeaseLeasesResponse, _REPEATABLE)

MEMBER_ADD = Method(_MEMBER + "Add", rpc_pb2.MemberAddResponse, _FORWARDED)
MEMBER_REMOVE = Method(_MEMBER + "Remove", rpc_pb2.MemberRemoveResponse, _FORWARDED)
MEMBER_UPDATE = Method(_MEMBER + "Update", rpc_pb2.MemberUpdateResponse, _FORWARDED)
MEMBER_PROMOTE = Method(_MEMBER + "Promote", rpc_pb2.MemberPromoteResponse, _FORWARDED)
MEMBER_LIST = Method(_MEMBER + "List", rpc_pb2.MemberListResponse, _REPEATABLE)

ALARM = Method(_MAINTENANCE + "Alarm", rpc_pb2.AlarmResponse, _REPEATABLE)
STATUS = Method(_MAINTENANCE + "Status", rpc_pb2.StatusResponse, _REPEATABLE)
DEFRAGMENT = Method(_MAINTENANCE + "Defragment", rpc_pb2.DefragmentResponse, _FORWARDED)
HASH_KV = Method(_MAINTENANCE + "HashKV", rpc_pb2.HashKVResponse, _REPEATABLE)
MOVE_LEADER = Method(
    _MAINTENANCE + "MoveLeader", rpc_pb2.MoveLeaderResponse, _FORWARDED
)

HEALTH = Method(
    "/grpc.health.v1.Health/Check", health_pb2.HealthCheckResponse, _REPEATABLE
)
AUTHENTICATE = Method(
    "/etcdserverpb.Auth/Authenticate", rpc_pb2.AuthenticateResponse, _REPEATABLE
)

WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
