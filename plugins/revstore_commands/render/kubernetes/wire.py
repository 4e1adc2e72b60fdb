"""Splits a protobuf message into its fields, without a schema."""

from __future__ import annotations

from revstore.proto.varint import read_varint

Raw = int | bytes
"""A varint, or the bytes of any other field."""
_VARINT, _SIZED = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}


class DamageError(ValueError):
    """The bytes are not the message that they should be."""


def split(data: bytes) -> dict[int, list[Raw]]:
    """Return the occurrences of each field by number. Raises: DamageError."""
    fields: dict[int, list[Raw]] = {}
    at = 0
    while at < len(data):
        tag, at = read_int64(data, at)
        number, wire_type = tag >> 3, tag & 7
        raw: Raw
        if wire_type == _VARINT:
            raw, at = read_int64(data, at)
        else:
            if wire_type == _SIZED:
                size, at = read_int64(data, at)
            else:
                size = _FIXED_BYTES.get(wire_type, -1)
            if not 0 <= size <= len(data) - at:
                raise DamageError("a field is cut off, or has an unknown encoding")
            raw, at = data[at : at + size], at + size
        if number <= 0:
            raise DamageError("a field has an invalid number")
        fields.setdefault(number, []).append(raw)
    return fields


def read_int64(data: bytes, at: int) -> tuple[int, int]:
    """Return a signed 64-bit number and the next offset. Raises: DamageError."""
    try:
        number, end = read_varint(data, at)
    except IndexError:
        raise DamageError("a number is cut off") from None
    return (number + 2**63) % 2**64 - 2**63, end


def last_bytes(fields: dict[int, list[Raw]], number: int) -> bytes:
    """Return a field's bytes, which are empty if it is absent. Raises: DamageError."""
    return as_bytes(fields.get(number, [b""])[-1])


def last_number(fields: dict[int, list[Raw]], number: int) -> int:
    """Return a field's number, which is 0 if it is absent. Raises: DamageError."""
    return as_number(fields.get(number, [0])[-1])


def as_bytes(raw: Raw) -> bytes:
    if isinstance(raw, int):
        raise DamageError("a field has a number in place of bytes")
    return raw


def as_number(raw: Raw) -> int:
    if isinstance(raw, bytes):
        raise DamageError("a field has bytes in place of a number")
    return raw
