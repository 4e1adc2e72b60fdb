"""Types for requests to a replica: log tags, callbacks and membership changes."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Protocol, TypeVar

import msgspec
from google.protobuf.message import DecodeError, Message

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.types import ApplyResult

M = TypeVar("M", bound=Message)

OnApplied = Callable[[ApplyResult | ApiError], None]
"""Called once with the result of a proposal."""

OnFinished = Callable[[ApiError | None], None]
"""Called once with None on success, or the error on failure."""

OnResponse = Callable[[bytes | ApiError], None]
"""Called once with a response body, without its header, or with an error."""

OnSnapshot = Callable[[Snapshot | ApiError], None]
"""Called once with a snapshot, which the callee must close, or with an error."""


class GroupReplies(Protocol):
    """Receives the results of a group of proposals. One method is called, once."""

    def finish(self, results: list[ApplyResult | ApiError]) -> None:
        """Report the results of all proposals, in order."""

    def split(self) -> list[OnApplied]:
        """Return a callback for each proposal, to complete them separately."""


class Tag(IntEnum):
    """Field numbers of the requests in ``InternalRaftRequest``."""

    PUT = 4
    DELETE_RANGE = 5
    TXN = 6
    COMPACTION = 7
    LEASE_GRANT = 8
    LEASE_REVOKE = 9
    ALARM = 10
    LEASE_CHECKPOINT = 11
    AUTH_ENABLE = 1000
    AUTH_DISABLE = 1011
    AUTHENTICATE = 1012
    AUTH_USER_ADD = 1100
    AUTH_USER_DELETE = 1101
    AUTH_USER_GET = 1102
    AUTH_USER_CHANGE_PASSWORD = 1103
    AUTH_USER_GRANT_ROLE = 1104
    AUTH_USER_REVOKE_ROLE = 1105
    AUTH_USER_LIST = 1106
    AUTH_ROLE_LIST = 1107
    AUTH_ROLE_ADD = 1200
    AUTH_ROLE_DELETE = 1201
    AUTH_ROLE_GET = 1202
    AUTH_ROLE_GRANT_PERMISSION = 1203
    AUTH_ROLE_REVOKE_PERMISSION = 1204
    CLUSTER_VERSION_SET = 1300
    CLUSTER_MEMBER_ATTR_SET = 1301
    DOWNGRADE_INFO_SET = 1302


class ReplicaStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Result of ``Maintenance.Status``; unknown values are 0 or empty."""

    version: str
    db_size: int
    db_size_in_use: int
    leader: int
    raft_index: int
    """Index of the last committed entry."""
    raft_term: int
    raft_applied_index: int
    errors: tuple[str, ...] = ()
    is_learner: bool = False
    storage_version: str = ""
    """Format: ``major.minor.0``."""
    quota: int = 0
    downgrade_target: str = ""
    """Empty unless a downgrade is in progress."""


class MemberChangeKind(IntEnum):
    """Kinds of membership changes."""

    ADD = 0
    REMOVE = 1
    UPDATE = 2
    PROMOTE = 3


class MemberChange(msgspec.Struct, frozen=True):
    """A validated membership change."""

    kind: MemberChangeKind
    member_id: int = 0
    """0 for ADD, because the replica derives the ID."""
    peer_urls: tuple[str, ...] = ()
    is_learner: bool = False
    token: str = ""
    """The client's auth token. An etcd leader checks the permission itself."""


def parse(parser: Callable[[bytes], M], message: bytes) -> M:
    """Parse a request; raise ApiError (INVALID_ARGUMENT) if it is malformed."""
    try:
        return parser(message)
    except DecodeError as error:
        raise errors.bad_request(str(error)) from error
