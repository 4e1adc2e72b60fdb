"""Conversion between serialized messages and JSON, with the rules of Go's protojson.

Bytes are base64, 64-bit integers are strings, field names match the ``.proto`` files,
and default values are omitted. As in etcd, unknown fields are ignored.

Both directions run in short steps and work on the wire format. protobuf's own JSON code
is slow and cannot pause. Its parser also limits nesting more than etcd does, rounds large
integers and skips invalid base64 characters (``docs/design/api.md``).
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import cache
from itertools import count
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.proto.varint import read_varint, varint
from revstore_member.state.apply.wire import TXN_DEPTH_MAX

ROWS_PER_STEP = 50
VALUES_PER_STEP = 200
DEPTH_MAX = 2 * TXN_DEPTH_MAX + 8
"""Each nested transaction takes two levels. The service enforces the exact limit."""

_VARINT, _LENGTH = 0, 2
_INTEGERS = {
    Field.TYPE_INT32: range(-(2**31), 2**31),
    Field.TYPE_ENUM: range(-(2**31), 2**31),
    Field.TYPE_INT64: range(-(2**63), 2**63),
    Field.TYPE_UINT32: range(2**32),
    Field.TYPE_UINT64: range(2**64),
}
_INTEGER_DIGITS_MAX = 20
_SCAN_BYTES = 32 * 1024
_TOO_DEEP = "JSON is nested too deeply"

_SPACE = re.compile(r"[ \t\r\n]*")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,9})?")
_PAIRED_SURROGATES = re.compile(
    r"(?:[^\\]++|\\ud[89ab]..\\ud[c-f]..|\\(?!(?-i:u)d[89a-f]).)*+", re.I | re.S
)
_URL_SAFE = str.maketrans("-_+/", "+/!!")

write_value = msgspec.json.encode


class JsonObject(tuple[tuple[str, Any], ...]):
    """A JSON object's names and values, including any duplicates."""

    __slots__ = ()


def count_values(body: bytes) -> int:
    """Return a cheap upper bound on the number of values, which decides the cost."""
    values = 1
    for start in range(0, len(body), _SCAN_BYTES):
        part = body[start : start + _SCAN_BYTES]
        # Searching is far faster than counting, and base64 has none of these marks.
        values += sum([part.count(mark) for mark in b",{[" if mark in part])
    return values


def read_values(body: bytes) -> Iterator[Any]:
    """Yield each JSON value in a body, raising ``ValueError`` on a syntax error."""
    text = body.decode()
    start = _skip_space(text, 0)
    while start < len(text):
        try:
            value, end = _DECODER.raw_decode(text, start)
        except RecursionError as error:
            raise ValueError(_TOO_DEEP) from error
        except ArithmeticError as error:
            raise ValueError("a number is out of range") from error
        has_escapes = text.find("\\", start, end) >= 0
        if has_escapes and not _PAIRED_SURROGATES.fullmatch(text, start, end):
            raise ValueError("a string has an unpaired surrogate")
        yield value
        start = _skip_space(text, end)


def from_json(descriptor: Any, value: Any) -> Steps[bytes]:
    """Serialize a value from ``read_values``, raising ``ValueError`` if it is invalid."""
    if not isinstance(value, JsonObject):
        raise ValueError("the request must be a JSON object")
    return _encode_message(descriptor, value, count(1), 0)


def to_json(descriptor: Any, message: bytes) -> Steps[Any]:
    """Convert a serialized message to a value for ``write_value``."""
    return _decode_message(descriptor, memoryview(message), count(1))


def to_json_at_once(message_type: type[Message], message: bytes) -> Any:
    """A faster ``to_json`` for a small message that cannot nest, as in any stream."""
    return _to_object(message_type.FromString(message))


def error_to_json(error: ApiError) -> dict[str, Any]:
    return {"code": int(error.code), "message": error.message}


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    assert match is not None, "the pattern also matches an empty string"
    return match.end()


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")


_DECODER = json.JSONDecoder(
    object_pairs_hook=JsonObject, parse_float=Decimal, parse_constant=_reject_constant
)


@cache
def _fields_by_name(descriptor: Any) -> dict[str, Any]:
    return {name: f for f in descriptor.fields for name in (f.name, f.json_name)}


def _encode_message(
    descriptor: Any, pairs: JsonObject, values: Iterator[int], depth: int
) -> Steps[bytes]:
    if depth > DEPTH_MAX:
        raise ValueError(_TOO_DEEP)
    fields = _fields_by_name(descriptor)
    parts: dict[int, bytearray] = {}
    oneofs = set()
    for name, value in pairs:
        if next(values) % VALUES_PER_STEP == 0:
            yield
        if (field := fields.get(name)) is None:
            continue
        if field.number in parts:
            raise ValueError(f"duplicate field {name}")
        output = parts[field.number] = bytearray()
        if value is None:
            continue
        if (oneof := field.containing_oneof) is not None:
            if oneof.name in oneofs:
                raise ValueError(f"field {name} is a second choice for {oneof.name}")
            oneofs.add(oneof.name)
        if field.is_repeated and not isinstance(value, list):
            raise ValueError(f"field {name} must be an array")
        for item in value if field.is_repeated else (value,):
            if next(values) % VALUES_PER_STEP == 0:
                yield
            if field.message_type is None:
                output += _encode_scalar(field, item)
            elif isinstance(item, JsonObject):
                steps = _encode_message(field.message_type, item, values, depth + 1)
                output += _with_length(field, (yield from steps))
            else:
                raise ValueError(f"field {name} must be an object")
    return b"".join(parts[number] for number in sorted(parts))


def _encode_scalar(field: Any, value: Any) -> bytes:
    kind = field.type
    content: bytes | int | None = None
    if kind == Field.TYPE_BOOL:
        content = value if isinstance(value, bool) else None
    elif kind == Field.TYPE_ENUM and isinstance(value, str):
        if (named := field.enum_type.values_by_name.get(value)) is None:
            return b""  # An unknown name is ignored, like an unknown field.
        content = named.number
    elif kind in _INTEGERS:
        content = _integer(value, _INTEGERS[kind])
    elif isinstance(value, str):
        content = _base64(value) if kind == Field.TYPE_BYTES else value.encode()
    if content is None:
        hint = ": not base64" if kind == Field.TYPE_BYTES else ""
        raise ValueError(f"invalid value for field {field.name}{hint}")
    if not (content or field.is_repeated or field.has_presence):
        return b""
    if isinstance(content, bytes):
        return _with_length(field, content)
    return varint(field.number << 3 | _VARINT) + varint(content)


def _with_length(field: Any, content: bytes) -> bytes:
    return varint(field.number << 3 | _LENGTH) + varint(len(content)) + content


def _integer(value: Any, valid: range) -> int | None:
    """Convert a number or its text exactly, in any notation."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        value = Decimal(value)
    if isinstance(value, Decimal):
        # Check the exponent first, because 1e999999999 would take long to expand.
        if value and not 0 <= value.adjusted() < _INTEGER_DIGITS_MAX:
            return None
        value = int(value) if value == int(value) else None
    return value if type(value) is int and value in valid else None


def _base64(text: str) -> bytes | None:
    """Decode either alphabet, with or without padding, skipping line breaks."""
    if "-" in text or "_" in text:
        text = text.translate(_URL_SAFE)
    # Go decides from the length, line breaks included, whether to expect padding.
    is_padded = len(text) % 4 == 0
    text = text.replace("\r", "").replace("\n", "")
    digits = text.rstrip("=")
    padded = digits + "=" * (-len(digits) % 4)
    if text != (padded if is_padded else digits):
        return None
    try:
        return binascii.a2b_base64(padded, strict_mode=True)
    except ValueError:
        return None


@cache
def _long_fields(descriptor: Any) -> dict[int, Any]:
    """Return the fields, by number, that can contain any number of messages."""
    return {
        field.number: field
        for field in descriptor.fields
        if field.message_type is not None
        and (field.is_repeated or _long_fields(field.message_type))
    }


def _decode_message(
    descriptor: Any, data: memoryview, rows: Iterator[int]
) -> Steps[Any]:
    fields = _long_fields(descriptor)
    if not fields:
        return _decode_at_once(descriptor, bytes(data))
    converted: dict[str, Any] = {}
    rest = bytearray()
    end = 0
    while end < len(data):
        start = end
        tag, end = read_varint(data, start)
        number, end = read_varint(data, end)
        assert tag & 7 in (_VARINT, _LENGTH), "etcd's API has no fixed-size fields"
        end += number if tag & 7 == _LENGTH else 0
        if (field := fields.get(tag >> 3)) is None:
            rest += data[start:end]
            continue
        value = yield from _decode_message(
            field.message_type, data[end - number : end], rows
        )
        if field.is_repeated:
            # Encoded rows take less memory, and leave little for the last step.
            row = msgspec.Raw(write_value(value))
            converted.setdefault(field.name, []).append(row)
        else:
            converted[field.name] = value
        if next(rows) % ROWS_PER_STEP == 0:
            yield
    return {**_decode_at_once(descriptor, bytes(rest)), **converted}


def _decode_at_once(descriptor: Any, data: bytes) -> Any:
    return _to_object(_message_class(descriptor).FromString(data))


_message_class = cache(GetMessageClass)


def _to_object(message: Message) -> dict[str, Any]:
    converted = {}
    for field, value in message.ListFields():
        name, convert = _output_rule(field)
        converted[name] = value if convert is None else convert(value)
    return converted


@cache
def _output_rule(field: Any) -> tuple[str, Callable[[Any], Any] | None]:
    """Return a field's name, and the conversion of its value if it needs one."""
    convert = _item_conversion(field)
    if not field.is_repeated:
        return field.name, convert
    if convert is None:
        return field.name, list
    return field.name, lambda items: list(map(convert, items))


def _item_conversion(field: Any) -> Callable[[Any], Any] | None:
    if field.message_type is not None:
        return _to_object
    if field.type in (Field.TYPE_INT64, Field.TYPE_UINT64):
        return str
    if field.type == Field.TYPE_ENUM:
        names = {value.number: value.name for value in field.enum_type.values}
        return lambda number: names.get(number, number)
    return None  # ``write_value`` encodes bytes as base64.
