"""Arguments and results of the ``Store`` API.

Keys and values are bytes; a str is encoded as UTF-8. Results are immutable, so threads
may share them.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Generic, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec

from revstore.errors import RevstoreError, UsageError
from revstore.proto import kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    # With these defaults, a bare ``KeyValue`` describes a store without a codec.
    V = TypeVar("V", default=bytes)
    W = TypeVar("W", default=bytes | str)
    W_co = TypeVar("W_co", default=bytes | str, covariant=True)
else:
    from typing import TypeVar

    V = TypeVar("V")
    W = TypeVar("W")
    W_co = TypeVar("W_co", covariant=True)

T = TypeVar("T")

Key = bytes | str


def to_bytes(text: Key, name: str = "key") -> bytes:
    """Convert a key or value to bytes, and never to a subclass. Raises: UsageError."""
    if type(text) is bytes:
        return text
    if isinstance(text, str):
        return text.encode()
    # An embedded store keeps this very object, and its kernels reject subclasses.
    if isinstance(text, bytes | bytearray | memoryview):
        return memoryview(text).tobytes()
    raise UsageError(f"a {name} must be bytes or str, not {type(text).__name__}")


def to_key(key: Key) -> bytes:
    """Convert a non-empty key to bytes. Raises: UsageError."""
    if not (raw := to_bytes(key)):
        raise UsageError("a key must not be empty")
    return raw


class KeyValue(msgspec.Struct, Generic[V], frozen=True, gc=False):
    """A key with its value and revisions."""

    key: bytes
    value: V
    create_revision: int
    """Revision at which the key was last created."""
    mod_revision: int
    """Revision of the last change; pass it to ``replace`` as ``if_revision``."""
    version: int
    """Number of puts since the key was created; 0 only in a delete event."""
    lease: int = 0
    """ID of the lease that the key is attached to; 0 if there is none."""


def make_pair(pair: kv_pb2.KeyValue) -> KeyValue:
    return KeyValue(
        pair.key,
        pair.value,
        pair.create_revision,
        pair.mod_revision,
        pair.version,
        pair.lease,
    )


class EventType(StrEnum):
    """The type of a watch event."""

    PUT = "put"
    DELETE = "delete"


class Position(NamedTuple):
    """A point in the history from which a watch can resume.

    Save ``str(position)`` and load it with ``Position.parse``.
    """

    revision: int
    key: bytes = b""
    """The last event's key; empty if the whole revision has been consumed."""

    def __str__(self) -> str:
        return f"{self.revision}:{quote_from_bytes(self.key)}"

    @classmethod
    def parse(cls, text: str) -> Position:
        """Parse the output of ``str(position)``. Raises: UsageError."""
        revision, colon, key = text.partition(":")
        if not (colon and revision.isdecimal()):
            raise UsageError(f"invalid position {text!r}; expected REVISION:KEY")
        return cls(int(revision), unquote_to_bytes(key))


class WatchEvent(msgspec.Struct, Generic[V], frozen=True, gc=False):
    """A change to a single key."""

    type: EventType
    kv: KeyValue[V]
    """The new pair. For a delete, only ``key`` and ``mod_revision`` are set."""
    prev: KeyValue[V] | None = None
    """The previous pair, if requested with ``prev_kv`` and not compacted."""

    @property
    def key(self) -> bytes:
        """The key that changed."""
        return self.kv.key

    @property
    def value(self) -> V | None:
        """The new value; None for a delete."""
        return None if self.type is EventType.DELETE else self.kv.value

    @property
    def revision(self) -> int:
        """The revision that changed the key."""
        return self.kv.mod_revision

    @property
    def position(self) -> Position:
        """The position after this event: ``store.watch(after=event.position)``."""
        return Position(self.kv.mod_revision, self.kv.key)


class WatchBatch(msgspec.Struct, Generic[V], frozen=True):
    """The events from one or more complete revisions, or a progress notification."""

    revision: int
    """All events up to this revision have been delivered."""
    events: tuple[WatchEvent[V], ...]


class PutResult(msgspec.Struct, Generic[V], frozen=True, gc=False):
    """Result of ``put``."""

    revision: int
    prev: KeyValue[V] | None = None


class DeleteResult(msgspec.Struct, Generic[V], frozen=True, gc=False):
    """Result of ``delete``; ``deleted`` is the number of deleted keys."""

    revision: int
    deleted: int
    prev: tuple[KeyValue[V], ...] = ()


class RangeResult(msgspec.Struct, Generic[V], frozen=True):
    """Result of a ``Get`` in a transaction."""

    kvs: tuple[KeyValue[V], ...]
    count: int
    """Number of selected keys; ``limit`` does not reduce it."""
    more: bool


class TxnResult(msgspec.Struct, Generic[V], frozen=True):
    """Result of ``txn``, with one result for each operation that was run.

    As a condition, it stands for ``succeeded``.
    """

    succeeded: bool
    """True if all comparisons were true."""
    revision: int
    results: tuple[
        PutResult[V] | DeleteResult[V] | RangeResult[V] | TxnResult[V], ...
    ] = ()

    def __bool__(self) -> bool:
        return self.succeeded


class LeaseInfo(msgspec.Struct, frozen=True):
    """Result of ``time_to_live``."""

    id: int
    ttl_s: int
    """Remaining seconds; -1 if the lease does not exist."""
    granted_ttl_s: int
    keys: tuple[bytes, ...] = ()


class HashResult(msgspec.Struct, frozen=True):
    """Result of ``hash_kv``: a checksum of the history up to a revision."""

    hash: int
    revision: int
    compact_revision: int


class StoreSize(msgspec.Struct, frozen=True):
    """Result of an embedded store's ``size`` and ``shrink``. The log is not included."""

    file_bytes: int
    """The size of the backend's files."""
    in_use_bytes: int
    """The part of them that holds keys and their history."""


class WatchCanceled(RevstoreError):  # noqa: N818 - etcd's term
    """A watch cannot continue: its history is gone, or the store closed or failed.

    To resume without a gap, start a new watch at ``next_revision`` (0 if unknown). A
    nonzero ``compact_revision`` means that undelivered events were compacted, or that
    the store has gone back or is another one. You then need to read the keys again.
    """

    def __init__(
        self, reason: str, compact_revision: int = 0, next_revision: int = 0
    ) -> None:
        super().__init__(reason)
        self.compact_revision = compact_revision
        self.next_revision = next_revision


def gone_back(seen: int, revision: int) -> WatchCanceled:
    """Return the error for a watch that has seen more than its store has."""
    reason = (
        f"the store has gone back from revision {seen} to {revision}, as after a "
        "restore; read the keys again"
    )
    return WatchCanceled(reason, compact_revision=revision)


def cancel_reason(response: rpc_pb2.WatchResponse) -> str:
    if response.cancel_reason:
        return response.cancel_reason
    if response.compact_revision:
        return (
            "the requested events were compacted; start at revision "
            f"{response.compact_revision} or later"
        )
    return "the watch was canceled"


def decode_event(event: kv_pb2.Event) -> WatchEvent:
    prev = make_pair(event.prev_kv) if event.HasField("prev_kv") else None
    kind = EventType.DELETE if event.type == kv_pb2.Event.DELETE else EventType.PUT
    return WatchEvent(kind, make_pair(event.kv), prev)
