"""The exception hierarchy, followed by the etcd API errors.

RevstoreError
├── UsageError                 the caller must change the call
│   └── CodecError             a value does not fit the store's codec
├── ConfigError                the operator must change the configuration
├── PluginError                a plugin is missing, duplicated or breaks its contract
├── ApiError                   an etcd API error: gRPC code and etcd's message
│   ├── CompactedError         the revision was compacted
│   ├── FutureRevisionError    the store has not reached the revision yet
│   ├── LeaseNotFoundError     the lease has expired or was revoked
│   └── LimitError             the request exceeds a limit; says which setting it is
├── JobLostError               a worker lost its claim on a queued job
├── Unavailable                try again later (no leader, stopped, overloaded)
│   └── ClosedError            the program has closed the store
├── StorageError               the disk or an engine failed
│   ├── CorruptionError        bytes on disk are not what was written
│   ├── PoisonedError          an earlier failure made the store reject requests
│   ├── OutdatedError          the data is missing acknowledged entries
│   ├── LockedError            another process has the data directory open
│   └── FormatError            the data was written by a newer revstore
├── TransportError             a peer or client connection failed
└── InvariantViolation         a bug in revstore; only caught at the top level

Clients recognise API errors by their message, so the messages are part of the
protocol. The codes are those of etcd 3.6; MEMBER_NOT_ENOUGH_STARTED and
TOO_MANY_REQUESTS are UNKNOWN because etcd sends that.
The constants are shared instances to compare with or to pass to ``Call.fail``. To raise
one, use ``raise errors.X.fresh()``: a shared instance would chain tracebacks.
"""

from __future__ import annotations

from enum import IntEnum


class RevstoreError(Exception):
    """Base class for all errors that revstore raises deliberately."""


class UsageError(RevstoreError):
    """The call is invalid; retrying cannot help."""


class CodecError(UsageError):
    """A codec cannot encode a value, or cannot decode a stored one."""


class ConfigError(RevstoreError):
    """The configuration is wrong; the message says which value and what to do."""


class PluginError(RevstoreError):
    """A plugin cannot be found, loaded or trusted; the message says what to do."""


class ApiError(RevstoreError):
    """An error of the etcd v3 API.

    ``code`` is the gRPC status number, ``message`` the exact text that etcd's
    clients recognise. The instances are at the end of this file.
    """

    def __init__(self, code: int, message: str, advice: str = "") -> None:
        super().__init__(f"{message}: {advice}" if advice else message)
        self.code = code
        self.message = message
        self.advice = advice
        """A suggested fix."""

    def fresh(self) -> ApiError:
        """Return a copy to raise; a shared instance would accumulate tracebacks."""
        return type(self)(self.code, self.message, self.advice)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ApiError):
            return NotImplemented
        return (self.code, self.message) == (other.code, other.message)

    def __hash__(self) -> int:
        return hash((self.code, self.message))

    def __reduce__(self) -> tuple[type[ApiError], tuple[int, str, str]]:
        return type(self), (self.code, self.message, self.advice)


class CompactedError(ApiError):
    """The revision has been compacted."""


class FutureRevisionError(ApiError):
    """The store has not reached the revision yet."""


class LeaseNotFoundError(ApiError):
    """The lease has expired or was revoked, or never existed."""


class LimitError(ApiError):
    """The request or the store exceeds a limit; the message names the setting."""


class Unavailable(RevstoreError):  # noqa: N818 - the field's own word
    """The operation cannot be performed right now and may be retried."""


class ClosedError(Unavailable):
    """The program has closed this store or client."""


class JobLostError(RevstoreError):
    """The claim on a queued job expired, so the job is done twice.

    The worker was paused or cut off for longer than the queue's ``ttl_s``.
    """

    def __init__(self, key: bytes) -> None:
        super().__init__(
            f"the claim on the job {key!r} has expired, and another worker may have it; "
            "give the queue a longer ttl_s if workers are paused for so long"
        )
        self.key = key

    def __reduce__(self) -> tuple[type[JobLostError], tuple[bytes]]:
        return type(self), (self.key,)


class StorageError(RevstoreError):
    """A read, write or sync failed."""


class CorruptionError(StorageError):
    """Stored data failed verification; the message gives the file and offset."""


class PoisonedError(StorageError):
    """An earlier write or sync failed, so the store rejects work until reopened.

    A failed fsync is never retried: the kernel may have dropped the dirty pages and
    would report success the second time.
    """


class OutdatedError(StorageError):
    """The data is lost or stale: entries that the member acknowledged are missing.

    The member must not vote or acknowledge anything in this state.
    """

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what}. The data of this member was lost or replaced by an old copy, and "
            "with it entries that it acknowledged. Remove the member from the cluster "
            "(member remove), add it again (member add), and start it with an empty "
            "data directory and --initial-cluster-state existing"
        )


class LockedError(StorageError):
    """Another process, or another store in this one, holds the data directory."""


class FormatError(StorageError):
    """The data directory has a format that this version cannot read."""


class TransportError(RevstoreError):
    """A connection could not be established or was lost."""


class InvariantViolation(RevstoreError):  # noqa: N818 - a bug report, not an error
    """An invariant does not hold; raised even under ``python -O``."""


class Code(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


EMPTY_KEY = ApiError(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND = ApiError(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED = ApiError(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED = ApiError(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
)
DUPLICATE_KEY = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
)
INVALID_CLIENT_API_VERSION = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: invalid client api version"
)
INVALID_SORT_OPTION = ApiError(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED = ApiError(
    Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
)
FUTURE_REV = ApiError(
    Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
)
NO_SPACE = ApiError(
    Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
)
LEASE_NOT_FOUND = ApiError(Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXIST = ApiError(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE = ApiError(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
WATCH_CANCELED = ApiError(Code.CANCELLED, "etcdserver: watch canceled")
MEMBER_EXIST = ApiError(Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URL_EXIST = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists"
)
MEMBER_NOT_ENOUGH_STARTED = ApiError(
    Code.UNKNOWN,
    "etcdserver: re-configuration failed due to not enough started members",
)
MEMBER_BAD_URLS = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"
)
MEMBER_NOT_FOUND = ApiError(Code.NOT_FOUND, "etcdserver: member not found")
MEMBER_NOT_LEARNER = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
)
LEARNER_NOT_READY = ApiError(
    Code.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
TOO_MANY_LEARNERS = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"
)
CLUSTER_ID_MISMATCH = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: cluster ID mismatch"
)
REQUEST_TOO_LARGE = ApiError(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS = ApiError(Code.UNKNOWN, "etcdserver: too many requests")
ROOT_USER_NOT_EXIST = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: root user does not exist"
)
ROOT_ROLE_NOT_EXIST = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"
)
USER_ALREADY_EXIST = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: user name already exists"
)
USER_EMPTY = ApiError(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND = ApiError(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_ALREADY_EXIST = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: role name already exists"
)
ROLE_NOT_FOUND = ApiError(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_EMPTY = ApiError(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
AUTH_FAILED = ApiError(
    Code.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
PERMISSION_NOT_GIVEN = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: permission not given"
)
PERMISSION_DENIED = ApiError(Code.PERMISSION_DENIED, "etcdserver: permission denied")
ROLE_NOT_GRANTED = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user"
)
PERMISSION_NOT_GRANTED = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"
)
AUTH_NOT_ENABLED = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
)
INVALID_AUTH_TOKEN = ApiError(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
INVALID_AUTH_MGMT = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: invalid auth management"
)
AUTH_OLD_REVISION = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"
)
NO_LEADER = ApiError(Code.UNAVAILABLE, "etcdserver: no leader")
NOT_LEADER = ApiError(Code.FAILED_PRECONDITION, "etcdserver: not leader")
LEADER_CHANGED = ApiError(Code.UNAVAILABLE, "etcdserver: leader changed")
NOT_CAPABLE = ApiError(Code.FAILED_PRECONDITION, "etcdserver: not capable")
STOPPED = ApiError(Code.UNAVAILABLE, "etcdserver: server stopped")
INSTALLING = ApiError(
    Code.UNAVAILABLE,
    "revstore: this member is installing a snapshot; use another one",
)
TIMEOUT = ApiError(Code.UNAVAILABLE, "etcdserver: request timed out")
TIMEOUT_DUE_TO_LEADER_FAIL = ApiError(
    Code.UNAVAILABLE,
    "etcdserver: request timed out, possibly due to previous leader failure",
)
TIMEOUT_DUE_TO_CONNECTION_LOST = ApiError(
    Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"
)
TIMEOUT_WAIT_APPLIED_INDEX = ApiError(
    Code.UNAVAILABLE,
    "etcdserver: request timed out, waiting for the applied index took too long",
)
UNHEALTHY = ApiError(Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
CORRUPT = ApiError(Code.DATA_LOSS, "etcdserver: corrupt cluster")
NOT_SUPPORTED_FOR_LEARNER = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"
)
BAD_LEADER_TRANSFEREE = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee"
)
WRONG_DOWNGRADE_VERSION_FORMAT = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format"
)
INVALID_DOWNGRADE_TARGET_VERSION = ApiError(
    Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"
)
CLUSTER_VERSION_UNAVAILABLE = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade"
)
DOWNGRADE_IN_PROCESS = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: cluster has a downgrade job in progress"
)
NO_INFLIGHT_DOWNGRADE = ApiError(
    Code.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job"
)
CANCELED = ApiError(Code.CANCELLED, "etcdserver: request canceled")
DEADLINE_EXCEEDED = ApiError(
    Code.DEADLINE_EXCEEDED, "etcdserver: context deadline exceeded"
)
TIMEOUT_LEADER_TRANSFER = ApiError(
    Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long"
)
NO_PASSWORD_USER = ApiError(
    Code.UNKNOWN, "auth: authentication failed, password was given for no password user"
)
NOT_PRIMARY = ApiError(Code.UNKNOWN, "not a primary lessor")
PROPOSAL_DROPPED = ApiError(Code.UNKNOWN, "raft proposal dropped")


def bad_request(detail: str) -> ApiError:
    """The request's bytes are not a message of the expected type."""
    return ApiError(Code.INVALID_ARGUMENT, f"revstore: malformed request: {detail}")


def not_storable(detail: str) -> ApiError:
    """The request is larger than what every backend can store."""
    return ApiError(Code.INVALID_ARGUMENT, f"revstore: {detail}")


def unreadable_entry(error: Exception) -> ApiError:
    """A log entry has no request that this version can read."""
    return ApiError(Code.INTERNAL, f"revstore: the log entry is unreadable: {error}")


def apply_failed(error: Exception) -> ApiError:
    """A bug: a request that was accepted cannot be applied."""
    text = f"revstore: the request had no effect, please report this: {error!r}"
    return ApiError(Code.INTERNAL, text)


def storage_failure(error: StorageError) -> ApiError:
    """Return the client-facing error for a failed read."""
    return ApiError(Code.UNAVAILABLE, f"revstore: the read failed: {error}")


def message_too_large(size: int, limit: int) -> ApiError:
    """Return gRPC's error for a message that exceeds the transport's limit."""
    text = f"grpc: received message larger than max ({size} vs. {limit})"
    return ApiError(Code.RESOURCE_EXHAUSTED, text)
