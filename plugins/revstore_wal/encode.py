"""Encodes records in etcd's format; see docs/design/wal-format.md.

The output matches etcd's byte for byte: required proto2 fields are always present, in
field order, and empty bytes fields are omitted.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec
from google_crc32c import extend as crc32c_extend

from revstore.errors import InvariantViolation
from revstore.interfaces.plugin_tools import Kernel
from revstore.proto.varint import varint, varints
from revstore.types import ConfState, Entry, HardState, SnapshotMeta

if TYPE_CHECKING:
    from revstore_wal import records_kernel


METADATA = 1
ENTRY = 2
STATE = 3
CRC = 4
SNAPSHOT = 5

HEADER_BYTES_MAX = 40
"""Maximum frame size of a batch header."""
HEADER_DATA = struct.Struct("<IIII")
"""Durable file length, header offset, batch length and check value."""
OFFSET_MAX = (1 << 32) - 1
"""Maximum file offset that a header can contain."""

_WORD = struct.Struct("<Q")
_RECORDS: Kernel[records_kernel.Code] = Kernel("revstore_wal", "records")


def length_word(size: int) -> tuple[bytes, bytes]:
    """Return a payload's length word and trailing padding."""
    pad = -size & 7
    if not pad:
        return _WORD.pack(size), b""
    return _WORD.pack(size | (0x80 | pad) << 56), bytes(pad)


def encode_record(kind: int, crc: int, data: bytes | None) -> bytes:
    """Encode one frame with the given checksum.

    Kernel: ``records_kernel.encode_record`` (tests/system/kernels/compare_records.py).
    """
    if _RECORDS.code is not None and data is not None:
        return _RECORDS.code.encode_record(kind, crc, data)
    payload = b"\x08" + varint(kind) + b"\x10" + varint(crc)
    if data is not None:
        payload += b"\x1a" + varint(len(data)) + data
    word, pad = length_word(len(payload))
    return word + payload + pad


def encode_state(state: HardState) -> bytes:
    """Encode a raftpb.HardState."""
    return _encode_vote(state.term, state.vote) + varint(state.commit)


@lru_cache(maxsize=4)
def _encode_vote(term: int, vote: int) -> bytes:
    """Encode the term and vote; cached because they rarely change."""
    return b"\x08" + varint(term) + b"\x10" + varint(vote) + b"\x18"


@lru_cache(maxsize=16)
def _entry_prefix(kind: int, term: int) -> bytes:
    """Encode the entry fields that precede the index."""
    return b"\x08" + varint(kind) + b"\x10" + varint(term) + b"\x18"


def encode_conf_state(conf: ConfState) -> bytes:
    """Encode a raftpb.ConfState."""
    parts = [b"\x08" + varint(member) for member in conf.voters]
    parts += [b"\x10" + varint(member) for member in conf.learners]
    parts += [b"\x18" + varint(member) for member in conf.voters_outgoing]
    parts += [b"\x20" + varint(member) for member in conf.learners_next]
    parts.append(b"\x28\x01" if conf.auto_leave else b"\x28\x00")
    return b"".join(parts)


def encode_snapshot(meta: SnapshotMeta) -> bytes:
    """Encode a walpb.Snapshot; an empty membership is omitted."""
    data = b"\x08" + varint(meta.index) + b"\x10" + varint(meta.term)
    if meta.conf_state != ConfState():
        conf = encode_conf_state(meta.conf_state)
        data += b"\x1a" + varint(len(conf)) + conf
    return data


def header_check(synced: int, offset: int, length: int, crc: int) -> int:
    return int(crc32c_extend(crc, struct.pack("<III", synced, offset, length)))


def encode_batch_header(synced: int, offset: int, length: int, crc: int) -> bytes:
    """Encode the header for a ``length``-byte batch, given the running checksum."""
    check = header_check(synced, offset, length, crc)
    return encode_record(CRC, crc, HEADER_DATA.pack(synced, offset, length, check))


def encode_preamble(
    crc: int, metadata: bytes, state: HardState, snapshot: SnapshotMeta
) -> tuple[bytes, int]:
    """Encode a file's preamble: crc, metadata, hard state, snapshot marker.

    It ends with an empty batch, which signals that the file uses batch headers.
    Returns the encoded bytes and the updated checksum.
    """
    parts = [encode_record(CRC, crc, None)]
    records = [(METADATA, metadata)]
    if state != HardState():
        records.append((STATE, encode_state(state)))
    records.append((SNAPSHOT, encode_snapshot(snapshot)))
    for kind, data in records:
        crc = crc32c_extend(crc, data)
        parts.append(encode_record(kind, crc, data))
    data = b"".join(parts)
    return data + encode_batch_header(len(data), len(data), 0, crc), crc


class EncodedRecords(msgspec.Struct, eq=False):
    """Encoded records, plus the information needed to index them."""

    start_crc: int
    """Running checksum before the records; ``crc`` is the value after them."""
    crc: int
    pieces: list[bytes | memoryview] = []
    size: int = 0
    data_bytes: int = 0
    samples: list[tuple[int, int, int]] = []
    """(index, relative offset, checksum) every ``sample_bytes``, skipping the first."""
    terms: list[tuple[int, int]] = []
    """(index, term) for the first entry and for each change of term or type."""

    def add(self, kind: int, data: bytes) -> None:
        """Append one record."""
        self.crc = crc32c_extend(self.crc, data)
        frame = encode_record(kind, self.crc, data)
        self.pieces.append(frame)
        self.size += len(frame)


def encode_entries(
    entries: Sequence[Entry], crc: int, sample_bytes: int
) -> EncodedRecords:
    """Encode entries, which must have consecutive indexes.

    Kernel: ``records_kernel.encode_entries`` (tests/system/kernels/compare_records.py).
    """
    if _RECORDS.code is not None:
        found = _RECORDS.code.encode_entries(entries, crc, sample_bytes)
        if not isinstance(found, str):
            records, end_crc, data_bytes, samples, terms = found
            return EncodedRecords(
                crc, end_crc, [records], len(records), data_bytes, samples, terms
            )
        _RECORDS.decline(found, len(entries))
    encoded = EncodedRecords(crc, crc)
    size, sample_at, prefix = 0, sample_bytes, b""
    first = entries[0].index if entries else 0
    numbered = enumerate(varints(first, len(entries)), first)
    for entry, (index, index_bytes) in zip(entries, numbered, strict=True):
        if entry.index != index:
            raise InvariantViolation(
                f"entry {entry.index} follows entry {index - 1} in one append"
            )
        if size >= sample_at:
            encoded.samples.append((index, size, crc))
            sample_at = size + sample_bytes
        previous, prefix = prefix, _entry_prefix(entry.type, entry.term)
        if prefix != previous:
            encoded.terms.append((index, entry.term))
        data, head = entry.data, prefix + index_bytes
        if data:
            head += b'"' + varint(len(data))
        crc = crc32c_extend(crc32c_extend(crc, head), data)
        head = b"\x08\x02\x10%b\x1a%b%b" % (
            varint(crc),
            varint(len(head) + len(data)),
            head,
        )
        word, pad = length_word(len(head) + len(data))
        encoded.pieces += (word, head, data, pad)
        encoded.data_bytes += len(data)
        size += len(word) + len(head) + len(data) + len(pad)
    encoded.crc, encoded.size = crc, size
    return encoded
