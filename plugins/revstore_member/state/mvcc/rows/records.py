"""Encodes and reads serialized KeyValue rows, without message objects.

Invariants:

1. The encoding matches gogoproto and upb: fields ordered by number, zero values
   omitted. HashKV covers the rows, so every byte matters.
2. A live row always has a key (unless empty), create_revision, mod_revision and
   version, in that order; value and lease may be absent. A tombstone has only the key.
3. ``FIELDS`` matches the three numeric fields at once, starting at ``fields_at``.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.errors import CorruptionError
from revstore.proto import kv_pb2, tags
from revstore.proto.varint import read_varint, varint

if TYPE_CHECKING:
    from revstore_member.state.mvcc.reads import ranges_kernel


RANGES: Kernel[ranges_kernel.Code] = Kernel(
    "revstore_member.state.mvcc.reads", "ranges"
)
_NUMBER = rb"[\x80-\xff]*[\x00-\x7f]"
FIELDS = re.compile(rb"(\x10%b)\x18(%b)\x20(%b)" % (_NUMBER, _NUMBER, _NUMBER)).match
"""Groups: the create_revision field with its tag, mod_revision, version."""
MOD_GROUP = 2
VERSION_GROUP = 3

_KEY_TAG = 0x0A
_VALUE_TAG = 0x2A
HEADS = 2048
KEY_HEAD = [b"\x0a" + varint(size) if size else b"" for size in range(HEADS)]
VALUE_HEAD = [b"\x2a" + varint(size) if size else b"" for size in range(HEADS)]
"""Precomputed tag and length prefixes for keys and values, indexed by size."""

_BYTES = [bytes([number]) for number in range(256)]

decode_kv = kv_pb2.KeyValue.FromString
"""Parse a row into a message. Slow; use only for sorting and filtering."""


def key_tag(size: int) -> bytes:
    """Return the tag and length prefix for a key of this size."""
    return KEY_HEAD[size] if size < HEADS else b"\x0a" + varint(size)


def value_tag(size: int) -> bytes:
    """Return the tag and length prefix for a value of this size."""
    return VALUE_HEAD[size] if size < HEADS else b"\x2a" + varint(size)


def encode_kv(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> bytes:
    """Encode a row, byte for byte as protobuf does."""
    row = key_tag(len(key)) + key
    if create:
        row += tags.KV_CREATE + varint(create)
    if mod:
        row += tags.KV_MOD + varint(mod)
    if version:
        row += tags.KV_VERSION + varint(version)
    return row + value_tag(len(value)) + value + lease_field(lease)


def encode_tombstone(key: bytes) -> bytes:
    return key_tag(len(key)) + key


def next_version(raw: bytes) -> bytes:
    """Increment a varint."""
    if raw[0] & 0x7F < 0x7F:
        return _BYTES[raw[0] + 1] + raw[1:]
    return varint(read_varint(raw, 0)[0] + 1)


@lru_cache(maxsize=1024)
def lease_field(lease: int) -> bytes:
    """Encode the last field of a row. Lease IDs are long, and many puts share one."""
    return tags.KV_LEASE + varint(lease) if lease else b""


def fields_at(row: bytes) -> int:
    """Return the offset just past the key, where the numeric fields begin."""
    if not row or row[0] != _KEY_TAG:
        return 0
    if row[1] < 0x80:
        return row[1] + 2
    size, position = read_varint(row, 1)
    return position + size


def decode_key(row: bytes) -> bytes:
    """Return the key of a row or tombstone."""
    if not row or row[0] != _KEY_TAG:
        return b""
    if row[1] < 0x80:
        return row[2 : row[1] + 2]
    size, position = read_varint(row, 1)
    return row[position : position + size]


def decode_mod_revision(row: bytes, key: bytes) -> int:
    """Return the mod_revision of a live row, or 0 for a tombstone."""
    size = len(key)
    match = FIELDS(row, size + 2 if 0 < size < 128 else fields_at(row))
    if match is None:
        return 0
    raw = match[MOD_GROUP]
    if len(raw) == 3:
        # Fast path for typical revisions, since history reads call this per row.
        return raw[0] & 0x7F | (raw[1] & 0x7F) << 7 | raw[2] << 14
    return read_varint(raw, 0)[0]


def decode_create_revision(row: bytes) -> int:
    """Return the create_revision of a live row, or 0 for a tombstone."""
    match = FIELDS(row, fields_at(row))
    return read_varint(row, match.start() + len(tags.KV_CREATE))[0] if match else 0


def decode_version(row: bytes) -> int:
    """Return the version of a live row, or 0 for a tombstone."""
    match = FIELDS(row, fields_at(row))
    return read_varint(match[VERSION_GROUP], 0)[0] if match else 0


def lease_at(row: bytes, position: int) -> int:
    """Return a row's lease, given the offset just past its version field."""
    end = len(row)
    if position < end and row[position] == _VALUE_TAG:
        size = row[position + 1]
        if size < 0x80:
            position += size + 2
        elif (high := row[position + 2]) < 0x80:
            position += (size & 0x7F | high << 7) + 3
        else:
            size, position = read_varint(row, position + 1)
            position += size
    return _decode_lease_field(row[position : position + 11]) if position < end else 0


@lru_cache(maxsize=1024)
def _decode_lease_field(field: bytes) -> int:
    lease, _ = read_varint(field, 1)
    return lease - (1 << 64) if lease >> 63 else lease


def decode_lease(row: bytes) -> int:
    """Return the lease of a live row, or 0 if it has none."""
    match = FIELDS(row, fields_at(row))
    return lease_at(row, match.end()) if match else 0


def pair_bytes(rows: list[bytes]) -> int:
    """Return the total length of the keys and values of live rows.

    Kernel: ``ranges_kernel.pair_bytes`` (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        total = RANGES.code.pair_bytes(rows)
        if not isinstance(total, str):
            return total
        RANGES.decline(total)
    return sum(map(pair_size, rows))


def pair_size(row: bytes) -> int:
    """Return the length of a live row's key plus that of its value."""
    key_bytes, key_start = read_varint(row, 1) if row[0] == _KEY_TAG else (0, 0)
    match = FIELDS(row, key_start + key_bytes)
    position = match.end() if match else len(row)
    if position == len(row) or row[position] != _VALUE_TAG:
        return key_bytes
    return key_bytes + read_varint(row, position + 1)[0]


def split_row(row: bytes) -> tuple[bytes, bytes, bytes, int]:
    """Return a live row's key, tombstone, mod_revision (as a varint) and lease.

    Raises: CorruptionError.
    """
    start = fields_at(row)
    match = FIELDS(row, start)
    if match is None:
        raise CorruptionError(f"a current row is corrupt: {row[:80]!r}")
    key = row[2:start] if start < 130 else decode_key(row)
    # A tombstone is a row that ends after the key.
    return key, row[:start], match[MOD_GROUP], lease_at(row, match.end())


def strip_value(row: bytes) -> bytes:
    """Return the row without its value (keys_only)."""
    match = FIELDS(row, fields_at(row))
    if match is None:
        return row
    position = match.end()
    if position == len(row) or row[position] != _VALUE_TAG:
        return row
    size, value_start = read_varint(row, position + 1)
    return row[:position] + row[value_start + size :]


def strip_values(rows: list[bytes]) -> list[bytes]:
    """Return the rows without their values.

    Kernel: ``ranges_kernel.strip_values`` (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        stripped = RANGES.code.strip_values(rows)
        if not isinstance(stripped, str):
            return stripped
        RANGES.decline(stripped)
    return list(map(strip_value, rows))


def messages_field(
    field: int, messages: list[bytes], head: bytes = b"", tail: bytes = b""
) -> bytes:
    """Encode messages as a repeated field below 16, between ``head`` and ``tail``.

    Kernel: ``ranges_kernel.frame`` (tests/system/kernels/compare_ranges.py).
    """
    if RANGES.code is not None:
        return RANGES.code.frame(field << 3 | 2, messages, head, tail)
    heads = _HEADS.get(field)
    if heads is None:
        tag = bytes([field << 3 | 2])
        heads = _HEADS[field] = [tag + varint(size) for size in range(HEADS)]
    parts = [head]
    for message in messages:
        size = len(message)
        if size < HEADS:
            parts.append(heads[size])
        else:
            parts.append(heads[0][:1] + varint(size))
        parts.append(message)
    parts.append(tail)
    return b"".join(parts)


_HEADS: dict[int, list[bytes]] = {}
"""Encoded tag and length by field number and size; filled on first use."""
