"""The payload of a normal log entry: etcd's InternalRaftRequest.

Invariants:

1. The client's bytes are copied into the entry. The request is not serialized again.
2. Every entry has a request ID in its header, which lets a member recognize the
   proposals it forwarded.
3. The request is parsed separately from its envelope, so it is nested no deeper in the
   log than in the client's call (see ``requests``).
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

from google.protobuf.message import DecodeError

from revstore.errors import CorruptionError
from revstore.proto.etcdserver_pb2 import Metadata
from revstore.proto.opaque import make_opaque
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.proto.varint import varint
from revstore.state.auth.info import AuthInfo

HEADER_TAG = varint(100 << 3 | 2)
LOW_BITS = 14
LOW_COUNT = 1 << LOW_BITS

FIELD_TAGS: dict[int, bytes] = {
    field.number: varint(field.number << 3 | 2)
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.message_type is not None and field.name not in ("header", "v2")
}
"""Wire tag of each request field, by field number."""


_Entry = make_opaque(
    [InternalRaftRequest.DESCRIPTOR],
    {
        field.name
        for field in InternalRaftRequest.DESCRIPTOR.fields
        if field.message_type is not None and field.name != "header"
    },
)
"""An InternalRaftRequest whose request field is bytes."""


class DecodedEntry(NamedTuple):
    """A decoded entry. Parse ``request`` with ``PARSERS[tag]``."""

    tag: int
    """Field number in InternalRaftRequest, or 0 for an unknown kind."""
    request: bytes
    request_id: int
    username: str
    auth_revision: int


@cache
def _low_table() -> list[bytes]:
    return [
        bytes([0x80 | number & 0x7F, 0x80 | number >> 7]) for number in range(LOW_COUNT)
    ]


class RequestEncoder:
    """Wraps requests for the log, and assigns their IDs.

    IDs are unique across members and restarts: the high bits come from ``seed`` (member
    ID and start time), and the low bits are a counter. The low 14 bits are two
    precomputed varint bytes, so a new ID costs one addition.
    """

    def __init__(self, seed: int) -> None:
        self._high = (seed & ((1 << 63) - 1)) >> LOW_BITS | 1 << (62 - LOW_BITS)
        self._low = 0
        self._table = _low_table()
        self._set_high()

    def _set_high(self) -> None:
        tail = varint(self._high)
        self._id_tail = tail
        self._prefix = HEADER_TAG + varint(3 + len(tail)) + b"\x08"

    def next_id(self) -> int:
        """Return the ID that the next ``encode`` will use."""
        return self._high << LOW_BITS | self._low

    def encode(self, tag: int, payload: bytes, info: AuthInfo | None = None) -> bytes:
        """Encode a request as an entry, including the user name if there is one."""
        if info is not None:
            return self._encode_for_user(tag, payload, info)
        low = self._low
        data = b"".join(
            (
                FIELD_TAGS[tag],
                varint(len(payload)),
                payload,
                self._prefix,
                self._table[low],
                self._id_tail,
            )
        )
        self._advance()
        return data

    def _encode_for_user(self, tag: int, payload: bytes, info: AuthInfo) -> bytes:
        name = info.username.encode()
        header = b"".join(
            (
                b"\x08",
                self._table[self._low],
                self._id_tail,
                b"\x12",
                varint(len(name)),
                name,
                b"\x18",
                varint(info.revision),
            )
        )
        self._advance()
        return b"".join(
            (
                FIELD_TAGS[tag],
                varint(len(payload)),
                payload,
                HEADER_TAG,
                varint(len(header)),
                header,
            )
        )

    def _advance(self) -> None:
        self._low += 1
        if self._low == LOW_COUNT:
            self._low = 0
            self._high += 1
            self._set_high()


def decode(data: bytes) -> DecodedEntry:
    """Decode an entry, but leave the request as bytes.

    Raises:
        DecodeError: the bytes are not an InternalRaftRequest.
    """
    message = _Entry.FromString(data)
    header = message.header
    tag, request = 0, b""
    for field, value in message.ListFields():
        if field.number in FIELD_TAGS:
            tag, request = field.number, value
            break
    return DecodedEntry(
        tag,
        request,
        header.ID or message.ID,
        header.username,
        header.auth_revision,
    )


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
