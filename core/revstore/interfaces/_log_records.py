"""The records of a ``RecordLog``: a CRC-32, a version byte and a MessagePack array.

Each record has the log's whole head, and the entries that were appended since the record
before it. Those replace all earlier entries from their first index on.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

import msgspec
from msgspec.structs import astuple

from revstore.errors import FormatError
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta

_VERSION = 1
_CHECKSUM_BYTES = 4

_Ids = tuple[int, ...]


class Head(msgspec.Struct, frozen=True):
    """Everything in a log except its entries."""

    metadata: bytes
    first: int = 1
    last: int = 0
    oldest_record: int = 1
    """The records before this one are not needed, and may have been deleted."""
    hard_state: HardState = HardState()
    snapshot: SnapshotMeta = SnapshotMeta()


class Record(msgspec.Struct, frozen=True):
    number: int
    head: Head
    entries: Sequence[Entry] = ()
    """Consecutive entries."""


class _Stored(msgspec.Struct, array_like=True):
    """Spells out the format, so that it does not follow changes to other classes."""

    number: int
    metadata: bytes
    bounds: tuple[int, int, int]
    hard_state: tuple[int, int, int]
    marker: tuple[int, int]
    members: tuple[_Ids, _Ids, _Ids, _Ids, bool]
    start: int
    entries: list[tuple[int, bytes, EntryType]]


_DECODER = msgspec.msgpack.Decoder(_Stored)


def encode_record(record: Record) -> bytes:
    head, entries = record.head, record.entries
    stored = _Stored(
        number=record.number,
        metadata=head.metadata,
        bounds=(head.first, head.last, head.oldest_record),
        hard_state=astuple(head.hard_state),
        marker=(head.snapshot.index, head.snapshot.term),
        members=astuple(head.snapshot.conf_state),
        start=entries[0].index if entries else 0,
        entries=[(entry.term, entry.data, entry.type) for entry in entries],
    )
    body = bytes([_VERSION]) + msgspec.msgpack.encode(stored)
    return crc32(body).to_bytes(_CHECKSUM_BYTES) + body


def decode_record(data: bytes) -> Record | None:
    """Return None if the data is damaged. Raises: FormatError."""
    view = memoryview(data)
    checksum, body = view[:_CHECKSUM_BYTES], view[_CHECKSUM_BYTES:]
    if not body or crc32(body) != int.from_bytes(checksum):
        return None
    if body[0] != _VERSION:
        raise FormatError(f"the log has the unknown format {body[0]}; upgrade revstore")
    stored = _DECODER.decode(body[1:])
    marker = SnapshotMeta(*stored.marker, ConfState(*stored.members))
    head = Head(stored.metadata, *stored.bounds, HardState(*stored.hard_state), marker)
    entries = [
        Entry(term, index, payload, kind)
        for index, (term, payload, kind) in enumerate(stored.entries, stored.start)
    ]
    return Record(stored.number, head, entries)
