"""Encodes and decodes raftpb.Message, matching etcd byte for byte.

The encoding follows gogoproto's proto2 rules: non-nullable fields are always written,
in field number order, and empty bytes fields are omitted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec.structs import asdict

from revstore.common.kernels import Kernel
from revstore.errors import TransportError
from revstore.interfaces.consensus import (
    PEER_MESSAGE_TYPES,
    Message,
    MessageType,
    Snapshot,
)
from revstore.interfaces.peers import Lane
from revstore.proto import raft_pb2
from revstore.proto.varint import varint
from revstore.types import Entry, EntryType, SnapshotMeta
from revstore_member.state.apply.cluster import decode_conf_state

if TYPE_CHECKING:
    from revstore_member.replica.peers import codec_kernel


SENT_TYPES = PEER_MESSAGE_TYPES

_LANES = {
    MessageType.APP: Lane.LOG,
    MessageType.PROP: Lane.LOG,
    MessageType.SNAP: Lane.BULK,
}
_SENT = {int(kind): kind for kind in SENT_TYPES}
_ENTRY_TYPES = tuple(EntryType)
PREFIXES_MAX = 1024
_NOT_REJECTED = b"\x50\x00\x58\x00"
"""reject=false and rejectHint=0, the common case."""
_NO_VOTE = b"\x68\x00"
_KERNEL: Kernel[codec_kernel.Code] = Kernel("revstore_member.replica.peers", "codec")
_parse = raft_pb2.Message.FromString


def message_lane(message: Message) -> Lane:
    """Return a message's lane: LOG for entries, BULK for snapshots, else CONTROL."""
    return _LANES.get(message.type, Lane.CONTROL)


class MessageEncoder:
    """Encodes messages, caching the latest entries for the next follower.

    The cache is keyed on the identity of the first and last entries. Both come from
    this member's log, so the log matching property guarantees that the rest match too.
    """

    __slots__ = ("_blob", "_count", "_first", "_last", "_prefixes")

    def __init__(self) -> None:
        self._first: Entry | None = None
        self._last: Entry | None = None
        self._count = 0
        self._blob = b""
        self._prefixes: dict[tuple[MessageType, int, int], bytes] = {}
        """Encoded leading fields by (type, receiver, sender)."""

    def encode(self, message: Message) -> bytes:
        """Encode a message.

        Kernel: ``codec_kernel.encode_message`` (tests/system/kernels/compare_records.py).
        """
        entries = self._encode_entries(message.entries) if message.entries else b""
        if _KERNEL.code is not None:
            encoded = _KERNEL.code.encode_message(message, entries)
            if not isinstance(encoded, str):
                return encoded
            _KERNEL.decline(encoded)
        route = message.type, message.to, message.sender
        prefix = self._prefixes.get(route)
        if prefix is None:
            prefix = self._encode_prefix(*route)
        term, log_term, index = message.term, message.log_term, message.index
        parts = [
            prefix,
            varint(term),
            b"\x28",
            varint(log_term),
            b"\x30",
            varint(index),
            entries,
            b"\x40",
            varint(message.commit),
        ]
        if message.snapshot is not None:
            body = _encode_snapshot(message.snapshot)
            parts += (b"\x4a", varint(len(body)), body)
        if message.reject:
            parts += (b"\x50\x01\x58", varint(message.reject_hint))
        else:
            hint = message.reject_hint
            parts.append(b"\x50\x00\x58" + varint(hint) if hint else _NOT_REJECTED)
        if message.context:
            parts += (b"\x62", varint(len(message.context)), message.context)
        parts.append(b"\x68" + varint(message.vote) if message.vote else _NO_VOTE)
        for response in message.responses:
            body = encode_message(response)
            parts += (b"\x72", varint(len(body)), body)
        return b"".join(parts)

    def _encode_prefix(self, kind: MessageType, to: int, sender: int) -> bytes:
        prefix = b"\x08%b\x10%b\x18%b\x20" % (varint(kind), varint(to), varint(sender))
        if len(self._prefixes) >= PREFIXES_MAX:
            self._prefixes.clear()
        self._prefixes[kind, to, sender] = prefix
        return prefix

    def _encode_entries(self, entries: Sequence[Entry]) -> bytes:
        first, last = entries[0], entries[-1]
        same_bounds = first is self._first and last is self._last
        # Forwarded proposals (index 0) are not in the log, so they never match.
        if not same_bounds or len(entries) != self._count or not last.index:
            self._blob = encode_entries(entries)
            self._first, self._last, self._count = first, last, len(entries)
        return self._blob


def encode_message(message: Message) -> bytes:
    """Encode a single message, without a cache."""
    return MessageEncoder().encode(message)


def encode_entries(entries: Sequence[Entry]) -> bytes:
    """Encode entries as the repeated field 7 of raftpb.Message.

    Kernel: ``codec_kernel.encode_entries`` (tests/system/kernels/compare_records.py).
    """
    if _KERNEL.code is not None:
        encoded = _KERNEL.code.encode_entries(entries)
        if not isinstance(encoded, str):
            return encoded
        _KERNEL.decline(encoded)
    parts: list[bytes] = []
    term = kind = -1
    prefix = b""
    for entry in entries:
        if entry.term != term or entry.type != kind:
            term, kind = entry.term, entry.type
            prefix = b"\x08" + varint(kind) + b"\x10" + varint(term) + b"\x18"
        start, data = prefix + varint(entry.index), entry.data
        if data:
            start += b'"' + varint(len(data))
        parts += (b"\x3a", varint(len(start) + len(data)), start, data)
    return b"".join(parts)


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    meta = snapshot.meta
    metadata = raft_pb2.SnapshotMetadata(
        conf_state=asdict(meta.conf_state), index=meta.index, term=meta.term
    )
    message = raft_pb2.Snapshot(data=snapshot.data or None, metadata=metadata)
    return message.SerializeToString()


def decode_message(payload: bytes) -> Message:
    """Decode and validate an untrusted message. Raises: TransportError.

    Kernel: ``codec_kernel.decode_message`` (tests/system/kernels/compare_records.py).
    """
    if _KERNEL.code is not None:
        message = _KERNEL.code.decode_message(payload, _SENT)
        if not isinstance(message, str):
            return message
        _KERNEL.decline(message)
    try:
        return _convert_message(_parse(payload))
    except DecodeError as exc:
        raise TransportError(f"bad Raft message ({len(payload)} bytes): {exc}") from exc


def _convert_message(parsed: raft_pb2.Message) -> Message:
    # protobuf decodes an unknown enum value as 0, which is not in SENT_TYPES either.
    kind = _SENT.get(parsed.type)
    if kind is None:
        raise TransportError(
            f"local or unknown Raft message type {parsed.type}; a consensus plugin may "
            "only send the PEER_MESSAGE_TYPES (C-35)"
        )
    return Message(
        kind,
        parsed.to,
        getattr(parsed, "from"),
        parsed.term,
        parsed.logTerm,
        parsed.index,
        _convert_entries(parsed.entries) if parsed.entries else (),
        parsed.commit,
        parsed.vote,
        _convert_snapshot(parsed.snapshot) if parsed.HasField("snapshot") else None,
        parsed.reject,
        parsed.rejectHint,
        parsed.context,
        tuple(_convert_message(item) for item in parsed.responses),
    )


def _convert_entries(parsed: Sequence[raft_pb2.Entry]) -> tuple[Entry, ...]:
    entries = []
    for item in parsed:
        kind = item.Type
        # etcd 3.7 omits the type of normal entries. An unknown type looks the same,
        # except that protobuf keeps it as an unknown field.
        if not kind and not item.HasField("Type") and len(UnknownFieldSet(item)):
            raise TransportError(f"raft entry {item.Index} has an unknown type")
        entries.append(Entry(item.Term, item.Index, item.Data, _ENTRY_TYPES[kind]))
    return tuple(entries)


def _convert_snapshot(parsed: raft_pb2.Snapshot) -> Snapshot:
    meta = parsed.metadata
    conf = decode_conf_state(meta.conf_state.SerializeToString())
    return Snapshot(SnapshotMeta(meta.index, meta.term, conf), parsed.data)
