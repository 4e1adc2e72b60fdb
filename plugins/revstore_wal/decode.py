"""Decodes log records from untrusted bytes.

Invalid frames raise ``FrameError`` and invalid messages ``MalformedError``; it is up
to ``scan`` to tell torn writes from corruption. Unknown fields are rejected, except in
snapshot markers and memberships, which etcd has extended in the past.
"""

from __future__ import annotations

import struct
from typing import Any, NamedTuple

from google_crc32c import extend as crc32c_extend

from revstore.proto.varint import read_varint
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_wal.encode import CRC, HEADER_DATA, header_check

_WORD = struct.Struct("<Q").unpack_from
_U64_MAX = (1 << 64) - 1
_TRUNCATED = "truncated or overlong varint"
_OVERFLOW = "varint overflows 64 bits"
_TYPES = {int(kind): kind for kind in EntryType}


class FrameError(Exception):
    """The frame at ``offset`` is invalid; ``size`` is the length it claims."""

    def __init__(self, offset: int, size: int, reason: str) -> None:
        super().__init__(reason)
        self.offset = offset
        self.size = size
        self.reason = reason


class MalformedError(Exception):
    """The bytes are not a valid message."""


class Frame(NamedTuple):
    """One valid record."""

    offset: int
    end: int
    kind: int
    crc: int
    data: bytes


class BatchHeader(NamedTuple):
    """See ``HEADER_DATA``."""

    synced: int
    offset: int
    length: int


def read_frame(data: bytes, offset: int, end: int, crc: int) -> Frame:
    """Decode the record at ``offset``, reading no further than ``end``.

    ``crc`` is the running checksum. The value in a crc record is not checked.
    """
    if offset + 8 > end:
        raise FrameError(offset, end - offset, "the length word is truncated")
    word: int = _WORD(data, offset)[0]
    if not word:
        raise FrameError(offset, 0, "the length word is zero")
    size = word & 0xFFFFFFFFFFFFFF
    top = word >> 56
    pad = top & 7
    if top != (0x80 | pad if pad else 0) or not size or -size & 7 != pad:
        raise FrameError(offset, 8, "the length word is invalid")
    start = offset + 8
    stop = start + size
    next_offset = stop + pad
    if next_offset > end:
        raise FrameError(offset, next_offset - offset, "the record is truncated")
    try:
        kind, record_crc, body = _read_record(data, start, stop)
    except MalformedError as error:
        raise FrameError(offset, next_offset - offset, str(error)) from None
    if kind != CRC and crc32c_extend(crc, body) != record_crc:
        raise FrameError(offset, next_offset - offset, "checksum mismatch")
    if pad and data[stop:next_offset] != bytes(pad):
        raise FrameError(offset, next_offset - offset, "the padding is not zero")
    return Frame(offset, next_offset, kind, record_crc, body)


def _read_record(data: bytes, offset: int, stop: int) -> tuple[int, int, bytes]:
    """Decode a walpb.Record into its type, checksum and data."""
    if data[offset] != 0x08 or data[offset + 2 : offset + 3] != b"\x10":
        raise MalformedError("the record is invalid")
    kind = data[offset + 1]
    try:
        crc, offset = read_varint(data, offset + 3)
        if crc >> 32 or offset > stop:
            raise MalformedError("the record's checksum is invalid")
        if offset == stop:
            return kind, crc, b""
        if data[offset] != 0x1A:
            raise MalformedError("the record has an unknown field")
        length, offset = read_varint(data, offset + 1)
    except IndexError:
        raise MalformedError(_TRUNCATED) from None
    if offset + length != stop:
        raise MalformedError("the record's data has the wrong length")
    return kind, crc, data[offset:stop]


def read_entry_fast(
    data: bytes, offset: int, end: int, crc: int
) -> tuple[int, int, Entry] | None:
    """Fast path for ``read_frame`` plus ``read_entry``; halves the time to open a log.

    Returns the next offset, the new checksum and the entry, or None if the record is
    invalid or not in the usual form.
    """
    start = offset + 8
    if start + 16 > end or data[start : start + 3] != b"\x08\x02\x10":
        return None
    word: int = _WORD(data, offset)[0]
    size = word & 0xFFFFFFFFFFFFFF
    stop = start + size
    top, zeros = _PADDING[size & 7]
    next_offset = stop + len(zeros)
    if word >> 56 != top or next_offset > end or data[stop:next_offset] != zeros:
        return None
    crc1, crc2, crc3, crc4, crc5, tag, length, length2 = data[start + 3 : start + 11]
    if tag != 0x1A or crc5 > 15 or not crc1 & crc2 & crc3 & crc4 & 0x80:
        return None
    data_start = start + 10
    if length > 127:
        if length2 > 127:
            return None
        length = length & 127 | length2 << 7
        data_start += 1
    if data_start + length != stop:
        return None
    body = data[data_start:stop]
    crc = crc32c_extend(crc, body)
    low = crc1 & 127 | (crc2 & 127) << 7 | (crc3 & 127) << 14
    if crc != low | (crc4 & 127) << 21 | crc5 << 28:
        return None
    try:
        return next_offset, crc, read_entry(body)
    except MalformedError:
        return None


_PADDING = [(0x80 | -size & 7 if size else 0, bytes(-size & 7)) for size in range(8)]


def read_entry(data: bytes) -> Entry:
    """Decode a raftpb.Entry."""
    if data[:1] != b"\x08" or data[2:3] != b"\x10":
        return _read_sparse_entry(data)
    kind = _TYPES.get(data[1])
    if kind is None:
        raise MalformedError("the entry's type is unknown")
    try:
        term, offset = read_varint(data, 3)
        if data[offset : offset + 1] != b"\x18":
            raise MalformedError("the entry has no index")
        index, offset = read_varint(data, offset + 1)
        if term > _U64_MAX or index > _U64_MAX:
            raise MalformedError(_OVERFLOW)
        if offset == len(data):
            return Entry(term, index, b"", kind)
        if data[offset] != 0x22:
            raise MalformedError("the entry has an unknown field")
        length, offset = read_varint(data, offset + 1)
    except IndexError:
        raise MalformedError(_TRUNCATED) from None
    if offset + length != len(data):
        raise MalformedError("the entry's data has the wrong length")
    return Entry(term, index, data[offset:], kind)


def _read_sparse_entry(data: bytes) -> Entry:
    """Decode an entry from etcd 3.7 or later, which omits zero fields."""
    kind, term, index, content = _read_known_fields(data, 0, 0, 0, b"")
    if not index or kind not in _TYPES:
        raise MalformedError("the entry has no index, or an unknown type")
    return Entry(term, index, content, _TYPES[kind])


def read_state(data: bytes) -> HardState:
    """Decode a raftpb.HardState. Fields that are zero may be missing."""
    return HardState(*_read_known_fields(data, 0, 0, 0))


def _read_known_fields(data: bytes, *defaults: Any) -> list[Any]:
    """Return the values of fields 1, 2, ..., each with the type of its default."""
    values = list(defaults)
    for number, value in read_fields(data):
        if not 0 < number <= len(values) or type(value) is not type(values[number - 1]):
            raise MalformedError(f"field {number} is unknown or has the wrong type")
        values[number - 1] = value
    return values


def read_fields(data: bytes) -> list[tuple[int, int | bytes]]:
    """Return (field number, value) pairs; only varints and bytes are supported."""
    fields: list[tuple[int, int | bytes]] = []
    offset = 0
    while offset < len(data):
        try:
            tag, offset = read_varint(data, offset)
            value, offset = read_varint(data, offset)
        except IndexError:
            raise MalformedError(_TRUNCATED) from None
        if tag > _U64_MAX or value > _U64_MAX:
            raise MalformedError(_OVERFLOW)
        if tag & 7 == 0:
            fields.append((tag >> 3, value))
        elif tag & 7 == 2 and offset + value <= len(data):
            fields.append((tag >> 3, data[offset : offset + value]))
            offset += value
        else:
            raise MalformedError("unsupported wire type")
    return fields


def read_snapshot(data: bytes) -> SnapshotMeta:
    """Decode a walpb.Snapshot."""
    index = term = 0
    conf = ConfState()
    for number, value in read_fields(data):
        if number == 1 and isinstance(value, int):
            index = value
        elif number == 2 and isinstance(value, int):
            term = value
        elif number == 3 and isinstance(value, bytes):
            conf = _read_conf_state(value)
    return SnapshotMeta(index, term, conf)


def _read_conf_state(data: bytes) -> ConfState:
    members: dict[int, list[int]] = {1: [], 2: [], 3: [], 4: []}
    auto_leave = False
    for number, value in read_fields(data):
        if not isinstance(value, int):
            raise MalformedError("non-integer field in a membership")
        if number in members:
            members[number].append(value)
        elif number == 5:
            auto_leave = bool(value)
    voters, learners, outgoing, learners_next = map(tuple, members.values())
    return ConfState(voters, learners, outgoing, learners_next, auto_leave)


def read_batch_header(frame: Frame) -> BatchHeader | None:
    """Decode and verify a batch header; return None for a plain crc record."""
    if not frame.data:
        return None
    if len(frame.data) == HEADER_DATA.size:
        synced, offset, length, check = HEADER_DATA.unpack(frame.data)
        expected = header_check(synced, offset, length, frame.crc)
        if check == expected and offset == frame.offset and synced <= offset:
            return BatchHeader(synced, offset, length)
    raise FrameError(frame.offset, frame.end - frame.offset, "invalid batch header")
