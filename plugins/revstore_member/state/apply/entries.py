"""The payload of a normal log entry: etcd's InternalRaftRequest.

Invariants:

1. The request's bytes are copied into the entry, before the header (see ``rules``).
2. Every entry has a request ID in its header, which lets a member recognize the
   proposals it forwarded.
3. The request is parsed separately from its envelope, so it is nested no deeper in the
   log than in the client's call (see ``requests``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

import msgspec
from google.protobuf.message import DecodeError

from revstore.common.kernels import Kernel
from revstore.errors import CorruptionError
from revstore.proto import tags
from revstore.proto.etcdserver_pb2 import Metadata
from revstore.proto.opaque import make_opaque
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.proto.varint import varint
from revstore.types import Entry
from revstore_member.state.auth.info import AuthInfo

if TYPE_CHECKING:
    from revstore_member.state.apply import entries_kernel


_KERNEL: Kernel[entries_kernel.Code] = Kernel("revstore_member.state.apply", "entries")
_SEED_MASK = (1 << 63) - (1 << 14)
"""The bits of the first request ID that come from the seed."""

FIELD_TAGS: dict[int, bytes] = {
    field.number: tags.tag(InternalRaftRequest, field.name)
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.message_type is not None and field.name not in ("header", "v2")
}
"""Wire tag of each request field, by field number."""


@cache
def _entry_class() -> Any:
    """Return a class for an InternalRaftRequest whose request field is bytes."""
    unparsed = {
        field.name
        for field in InternalRaftRequest.DESCRIPTOR.fields
        if field.message_type is not None and field.name != "header"
    }
    return make_opaque([InternalRaftRequest.DESCRIPTOR], unparsed)


_NAMES = [
    (n, InternalRaftRequest.DESCRIPTOR.fields_by_number[n].name)
    for n in sorted(FIELD_TAGS)
]


class DecodedEntry(msgspec.Struct, gc=False):
    """A decoded entry. Parse ``request`` with ``PARSERS[tag]``."""

    tag: int
    """Field number in InternalRaftRequest, or 0 for an unknown kind."""
    request: bytes
    request_id: int
    username: str
    auth_revision: int


class DecodedRun(msgspec.Struct, gc=False):
    """Consecutive entries with small, valid writes of one kind and one user."""

    request_ids: list[int]
    requests: list[Any]
    tag: int
    username: str
    auth_revision: int


class RequestEncoder:
    """Wraps requests for the log, and assigns their IDs.

    IDs are unique across members and restarts: the high bits come from ``seed`` (member
    ID and start time), and the low bits are a counter.
    """

    def __init__(self, seed: int) -> None:
        self._next_id = seed & _SEED_MASK | 1 << 62

    def encode(self, tag: int, payload: bytes, info: AuthInfo | None = None) -> bytes:
        """Encode a request as an entry, including the user name if there is one."""
        return self.encode_all(tag, (payload,), info)[0]

    def encode_all(
        self, tag: int, payloads: Sequence[bytes], info: AuthInfo | None = None
    ) -> list[bytes]:
        """Like ``encode``, for several requests of one kind.

        Kernel: ``entries_kernel.wrap_all`` (tests/system/kernels/compare_writes.py).
        """
        first = self._next_id
        field = FIELD_TAGS[tag]
        user = b""
        self._next_id += len(payloads)
        if info is not None:
            user = tags.wrap(tags.ENTRY_USERNAME, info.username.encode())
            user += tags.ENTRY_AUTH_REVISION + varint(info.revision)
        if _KERNEL.code is not None:
            return _KERNEL.code.wrap_all(field, payloads, first, user)
        return [
            tags.wrap(field, payload)
            + tags.wrap(tags.ENTRY_HEADER, tags.ENTRY_ID + varint(request_id) + user)
            for request_id, payload in enumerate(payloads, first)
        ]


def decode(data: bytes) -> DecodedEntry:
    """Decode an entry, but leave the request as bytes.

    Kernel: ``entries_kernel.unwrap`` (tests/system/kernels/compare_writes.py).

    Raises:
        DecodeError: the bytes are not an InternalRaftRequest.
    """
    if _KERNEL.code is not None:
        fields = _KERNEL.code.unwrap(data)
        if not isinstance(fields, str):
            return DecodedEntry(*fields)
        _KERNEL.decline(fields)
    message = _entry_class().FromString(data)
    header = message.header
    tag = 0
    request = b""
    for number, name in _NAMES:
        if message.HasField(name):
            tag = number
            request = getattr(message, name)
            break
    return DecodedEntry(
        tag,
        request,
        header.ID or message.ID,
        header.username,
        header.auth_revision,
    )


def maybe_decode_run(
    entries: Iterable[Entry], ops_wanted: int, bytes_max: int
) -> DecodedRun | None:
    """Let the kernel decode the first entries together; None leaves them to ``decode``.

    It stops once it has ``ops_wanted`` operations. ``bytes_max`` must be too small for
    a ``size_error``.
    """
    if _KERNEL.code is None:
        return None
    found = _KERNEL.code.decode_run(entries, ops_wanted, bytes_max)
    # The decline is counted when the entry is decoded by itself.
    return None if isinstance(found, str) else DecodedRun(*found)


def encode_metadata(member_id: int, cluster_id: int, log_id: int = 0) -> bytes:
    """Encode the WAL metadata record. A log ID of 0 means unknown."""
    return Metadata(
        NodeID=member_id, ClusterID=cluster_id, LogID=log_id
    ).SerializeToString()


def decode_metadata(data: bytes) -> tuple[int, int]:
    """Return (member ID, cluster ID) from the WAL metadata.

    Raises:
        CorruptionError: the bytes are not valid metadata.
    """
    message = _metadata(data)
    return message.NodeID, message.ClusterID


def decode_log_id(data: bytes) -> int:
    """Return the log ID from the metadata, or 0 if it is unknown.

    Raises:
        CorruptionError: the bytes are not valid metadata.
    """
    return _metadata(data).LogID


def _metadata(data: bytes) -> Metadata:
    try:
        return Metadata.FromString(data)
    except DecodeError as exc:
        raise CorruptionError(f"write-ahead log metadata is corrupt: {exc}") from exc
