"""The exception hierarchy, followed by the etcd API errors.

RevstoreError
├── UsageError                 the API was used incorrectly
│   └── CodecError             a value cannot be encoded or decoded
├── ConfigError                the configuration is invalid
├── PluginError                a plugin is missing, duplicated or breaks its contract
├── ApiError                   an etcd API error: gRPC code and etcd's message
│   ├── CompactedError         the revision was compacted
│   ├── FutureRevisionError    the store has not reached the revision yet
│   ├── LeaseNotFoundError     the lease has expired or was revoked
│   ├── LimitError             the request exceeds a configured limit
│   ├── RefusedError           a policy or a prefix's quota has refused a write
│   └── OutcomeUnknown         a write was sent but not acknowledged
├── ConflictError              a transaction met conflicts until its timeout
├── GuardFailedError           a transaction's guard was false
├── JobLostError               a worker lost its claim on a queued job
├── Unavailable                try again later (no leader, stopped, overloaded)
│   └── ClosedError            the program has closed the store
├── StorageError               the disk or an engine failed
│   ├── CorruptionError        stored data failed verification
│   │   └── DivergedError      the data is readable, but contradicts other members'
│   ├── DiskFullError          a write was refused for lack of space; also an ApiError
│   ├── PoisonedError          an earlier failure made the store reject requests
│   ├── OutdatedError          the data is missing acknowledged entries
│   ├── LockedError            another process has the data directory open
│   └── FormatError            the data was written by a newer revstore
├── TransportError             a peer or client connection failed
└── InvariantViolation         a bug in revstore; only caught at the top level

Clients recognize API errors by their message, so the messages are part of the
protocol. The codes match etcd 3.6; MEMBER_NOT_ENOUGH_STARTED and
TOO_MANY_REQUESTS are UNKNOWN because that is what etcd returns.
The constants are shared instances to compare with or to pass to ``Call.fail``. To raise
one, use ``raise errors.X.fresh()``: a shared instance would chain tracebacks.
"""

from __future__ import annotations

from enum import IntEnum
from functools import partial

from revstore.redaction import redact


class RevstoreError(Exception):
    """Base class for all errors that revstore raises deliberately."""

    def __str__(self) -> str:
        return redact(super().__str__())


class UsageError(RevstoreError):
    """The call is invalid; retrying will not help."""


class CodecError(UsageError):
    """A codec cannot encode a value, or cannot decode a stored one."""

    key: bytes | None = None
    """The key whose stored value cannot be decoded; None for any other failure."""
    revision: int = 0
    """The revision that wrote that value."""
    result: object = None
    """If a write or a transaction has taken effect: its result, with bytes as values."""


class ConfigError(RevstoreError):
    """The configuration is invalid; the message names the setting and the fix."""


class PluginError(RevstoreError):
    """A plugin is missing, fails to load or violates its contract."""


class ApiError(RevstoreError):
    """An etcd v3 API error.

    ``code`` is the gRPC status code, and ``message`` the text etcd clients match on.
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


class RefusedError(ApiError):
    """A policy or a prefix's quota has refused a write, which had no effect."""


class OutcomeUnknown(ApiError):  # noqa: N818 - reads better than OutcomeUnknownError
    """A write was sent but not acknowledged: it may or may not take effect.

    ``code`` and ``message`` describe the failure. Read the keys back before retrying.
    """


class Unavailable(RevstoreError):  # noqa: N818 - gRPC's term
    """The operation cannot be performed right now and may be retried."""


class ClosedError(Unavailable):
    """The program has closed this store or client."""


class ConflictError(RevstoreError):
    """Others kept changing what a transaction had read, so it has written nothing."""


class GuardFailedError(RevstoreError):
    """A transaction's guard, such as a lock's ``holds``, was false; nothing was written."""


class JobLostError(RevstoreError):
    """The claim on a queued job expired, so the job may run twice.

    The worker was paused or cut off for longer than the queue's ``ttl_s``.
    """

    def __init__(self, key: bytes) -> None:
        super().__init__(
            f"the claim on job {key!r} has expired, and another worker may own it; "
            "increase the queue's ttl_s if workers can pause for this long"
        )
        self.key = key

    def __reduce__(self) -> tuple[type[JobLostError], tuple[bytes]]:
        return type(self), (self.key,)


class StorageError(RevstoreError):
    """A read, write or sync failed."""


class DiskFullError(ApiError, StorageError):
    """An embedded store has refused a write, and changed nothing; it stays usable."""


class CorruptionError(StorageError):
    """Stored data failed verification; the message gives the file and offset."""


class DivergedError(CorruptionError):
    """The data is readable, but contradicts the data of other members.

    Either side may be right, so the member stops instead of repairing itself.
    """


class PoisonedError(StorageError):
    """An earlier write or sync failed, so the store rejects work until reopened.

    A failed fsync is never retried: the kernel may have dropped the dirty pages and
    would report success the second time.
    """


class OutdatedError(StorageError):
    """The data is lost or stale: entries that the member acknowledged are missing.

    The member must not vote or acknowledge anything in this state.
    """

    def __init__(self, detail: str) -> None:
        super().__init__(
            f"{detail}. This member's data was lost or replaced by an old copy, so it "
            "is missing entries it acknowledged. Remove the member from the cluster "
            "(member remove), add it again (member add), and start it with an empty "
            "data directory and --initial-cluster-state existing"
        )


class LockedError(StorageError):
    """The data directory is locked by another process or another open store."""


class FormatError(StorageError):
    """The data directory has a format that this version cannot read."""


class TransportError(RevstoreError):
    """A connection could not be established or was lost."""


class InvariantViolation(RevstoreError):  # noqa: N818 - indicates a bug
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


def _etcd(code: Code, message: str) -> ApiError:
    return ApiError(code, f"etcdserver: {message}")


_invalid = partial(_etcd, Code.INVALID_ARGUMENT)
_precondition = partial(_etcd, Code.FAILED_PRECONDITION)
_unavailable = partial(_etcd, Code.UNAVAILABLE)

EMPTY_KEY = _invalid("key is not provided")
KEY_NOT_FOUND = _invalid("key not found")
VALUE_PROVIDED = _invalid("value is provided")
LEASE_PROVIDED = _invalid("lease is provided")
TOO_MANY_OPS = _invalid("too many operations in txn request")
DUPLICATE_KEY = _invalid("duplicate key given in txn request")
INVALID_CLIENT_API_VERSION = _invalid("invalid client api version")
INVALID_SORT_OPTION = _invalid("invalid sort option")
MEMBER_BAD_URLS = _invalid("given member URLs are invalid")
REQUEST_TOO_LARGE = _invalid("request is too large")
USER_EMPTY = _invalid("user name is empty")
ROLE_EMPTY = _invalid("role name is empty")
AUTH_FAILED = _invalid("authentication failed, invalid user ID or password")
PERMISSION_NOT_GIVEN = _invalid("permission not given")
INVALID_AUTH_MGMT = _invalid("invalid auth management")
AUTH_OLD_REVISION = _invalid("revision of auth store is old")
WRONG_DOWNGRADE_VERSION_FORMAT = _invalid("wrong downgrade target version format")
INVALID_DOWNGRADE_TARGET_VERSION = _invalid("invalid downgrade target version")

LEASE_EXIST = _precondition("lease already exists")
MEMBER_EXIST = _precondition("member ID already exist")
PEER_URL_EXIST = _precondition("Peer URLs already exists")
MEMBER_NOT_LEARNER = _precondition("can only promote a learner member")
LEARNER_NOT_READY = _precondition(
    "can only promote a learner member which is in sync with leader"
)
TOO_MANY_LEARNERS = _precondition("too many learner members in cluster")
CLUSTER_ID_MISMATCH = _precondition("cluster ID mismatch")
ROOT_USER_NOT_EXIST = _precondition("root user does not exist")
ROOT_ROLE_NOT_EXIST = _precondition("root user does not have root role")
USER_ALREADY_EXIST = _precondition("user name already exists")
USER_NOT_FOUND = _precondition("user name not found")
ROLE_ALREADY_EXIST = _precondition("role name already exists")
ROLE_NOT_FOUND = _precondition("role name not found")
ROLE_NOT_GRANTED = _precondition("role is not granted to the user")
PERMISSION_NOT_GRANTED = _precondition("permission is not granted to the role")
AUTH_NOT_ENABLED = _precondition("authentication is not enabled")
NOT_LEADER = _precondition("not leader")
NOT_CAPABLE = _precondition("not capable")
NOT_SUPPORTED_FOR_LEARNER = _precondition("rpc not supported for learner")
BAD_LEADER_TRANSFEREE = _precondition("bad leader transferee")
CLUSTER_VERSION_UNAVAILABLE = _precondition(
    "cluster version not found during downgrade"
)
DOWNGRADE_IN_PROCESS = _precondition("cluster has a downgrade job in progress")
NO_INFLIGHT_DOWNGRADE = _precondition("no inflight downgrade job")

NO_LEADER = _unavailable("no leader")
LEADER_CHANGED = _unavailable("leader changed")
STOPPED = _unavailable("server stopped")
TIMEOUT = _unavailable("request timed out")
TIMEOUT_DUE_TO_LEADER_FAIL = _unavailable(
    "request timed out, possibly due to previous leader failure"
)
TIMEOUT_DUE_TO_CONNECTION_LOST = _unavailable(
    "request timed out, possibly due to connection lost"
)
TIMEOUT_WAIT_APPLIED_INDEX = _unavailable(
    "request timed out, waiting for the applied index took too long"
)
UNHEALTHY = _unavailable("unhealthy cluster")

COMPACTED = _etcd(Code.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REV = _etcd(Code.OUT_OF_RANGE, "mvcc: required revision is a future revision")
NO_SPACE = _etcd(Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
DISK_FULL = ApiError(
    Code.RESOURCE_EXHAUSTED,
    "revstore: No space left on device, apart from a reserve for compaction",
)
LEASE_NOT_FOUND = _etcd(Code.NOT_FOUND, "requested lease not found")
LEASE_TTL_TOO_LARGE = _etcd(Code.OUT_OF_RANGE, "too large lease TTL")
WATCH_CANCELED = _etcd(Code.CANCELLED, "watch canceled")
MEMBER_NOT_ENOUGH_STARTED = _etcd(
    Code.UNKNOWN, "re-configuration failed due to not enough started members"
)
MEMBER_NOT_FOUND = _etcd(Code.NOT_FOUND, "member not found")
TOO_MANY_REQUESTS = _etcd(Code.UNKNOWN, "too many requests")
PERMISSION_DENIED = _etcd(Code.PERMISSION_DENIED, "permission denied")
INVALID_AUTH_TOKEN = _etcd(Code.UNAUTHENTICATED, "invalid auth token")
CORRUPT = _etcd(Code.DATA_LOSS, "corrupt cluster")
CANCELED = _etcd(Code.CANCELLED, "request canceled")
DEADLINE_EXCEEDED = _etcd(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
TIMEOUT_LEADER_TRANSFER = _etcd(
    Code.UNKNOWN, "request timed out, leader transfer took too long"
)

INSTALLING = ApiError(
    Code.UNAVAILABLE, "revstore: this member is installing a snapshot; use another one"
)
AUTHENTICATOR_FAILED = ApiError(
    Code.UNAVAILABLE, "revstore: the authenticator cannot check the password now"
)
NO_PASSWORD_USER = ApiError(
    Code.UNKNOWN, "auth: authentication failed, password was given for no password user"
)
NOT_PRIMARY = ApiError(Code.UNKNOWN, "not a primary lessor")
PROPOSAL_DROPPED = ApiError(Code.UNKNOWN, "raft proposal dropped")


def bad_request(detail: str) -> ApiError:
    """Return the error for a request that cannot be parsed."""
    return ApiError(Code.INVALID_ARGUMENT, f"revstore: malformed request: {detail}")


def not_storable(detail: str) -> ApiError:
    """Return the error for a request that exceeds a backend limit."""
    return ApiError(Code.INVALID_ARGUMENT, f"revstore: {detail}")


REFUSED_BY_POLICY = "revstore: refused by policy "
"""The start of the message of each ``refused_by_policy``."""


def refused_by_policy(name: str, reason: str) -> ApiError:
    """Return the error for a write that a policy has refused, or could not check."""
    return ApiError(Code.FAILED_PRECONDITION, f"{REFUSED_BY_POLICY}{name}: {reason}")


def unreadable_entry(error: Exception) -> ApiError:
    """Return the error for a log entry that this version cannot decode."""
    return ApiError(Code.INTERNAL, f"revstore: the log entry is unreadable: {error}")


def apply_failed(error: Exception) -> ApiError:
    """Return the error for an accepted request that failed to apply, which is a bug."""
    text = f"revstore: the request had no effect, please report this: {error!r}"
    return ApiError(Code.INTERNAL, text)


def storage_failure(error: StorageError) -> ApiError:
    """Return the client-facing error for a failed read."""
    return ApiError(Code.UNAVAILABLE, f"revstore: the read failed: {error}")


def message_too_large(size: int, limit: int) -> ApiError:
    """Return gRPC's error for a message that exceeds the transport's limit."""
    text = f"grpc: received message larger than max ({size} vs. {limit})"
    return ApiError(Code.RESOURCE_EXHAUSTED, text)
