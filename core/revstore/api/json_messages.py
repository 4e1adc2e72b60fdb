"""Conversion between messages and JSON, using the standard protobuf mapping.

Bytes are base64, 64-bit integers are strings, field names match the ``.proto`` files,
and default values are omitted. As in etcd, unknown fields are ignored.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, TypeVar

import msgspec
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from revstore.common.steps import Steps

M = TypeVar("M", bound=Message)

ROWS_PER_STEP = 50

_DUPLICATE = object()
"""Marks a duplicate name, which is an error unless the field is unknown."""

_SPACE = re.compile(r"[ \t\r\n]*")
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/]*|[A-Za-z0-9_-]*)(={0,2})")


def to_json(message: Message) -> Any:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def to_json_steps(message: Message) -> Steps[Any]:
    """Like ``to_json``, but yield periodically while converting repeated fields."""
    rows: dict[str, list[Any]] = {}
    for field, values in message.ListFields():
        if not field.is_repeated or field.message_type is None:
            continue
        items = rows[field.name] = []
        for count, value in enumerate(values, 1):
            items.append(to_json(value))
            if count % ROWS_PER_STEP == 0:
                yield
        message.ClearField(field.name)
    return {**to_json(message), **rows}


def from_json(message_type: type[M], value: Any) -> M:
    """Convert a JSON object to a message, raising ``ValueError`` if it is invalid."""
    if not isinstance(value, dict):
        raise ValueError("the request must be a JSON object")
    message = message_type()
    try:
        _check_fields(message.DESCRIPTOR, value)
        json_format.ParseDict(value, message, ignore_unknown_fields=True)
    except (json_format.ParseError, RecursionError) as error:
        raise ValueError(str(error)) from error
    return message


def read_values(body: bytes) -> Iterator[Any]:
    """Yield each JSON value in a body, raising ``ValueError`` on a syntax error."""
    text = body.decode()
    position = _skip_space(text, 0)
    while position < len(text):
        try:
            value, position = _DECODER.raw_decode(text, position)
        except RecursionError as error:
            raise ValueError("JSON is nested too deeply") from error
        yield value
        position = _skip_space(text, position)


write_value = msgspec.json.encode


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    assert match is not None, "the pattern also matches an empty string"
    return match.end()


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        names = Counter(name for name, _ in pairs)
        fields |= {name: _DUPLICATE for name, count in names.items() if count > 1}
    return fields


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")


_DECODER = json.JSONDecoder(
    object_pairs_hook=_build_object, parse_constant=_reject_constant
)


def _check_fields(descriptor: Any, fields: dict[str, Any]) -> None:
    """Reject values that ``json_format`` would silently misinterpret.

    It skips characters outside the base64 alphabet, turning plain text into the wrong
    key or value, and it treats a string as an object with unknown fields.
    """
    for field in descriptor.fields:
        is_bytes = field.type == FieldDescriptor.TYPE_BYTES
        for name in {field.name, field.json_name}:
            value = fields.get(name)
            if value is _DUPLICATE:
                raise ValueError(f"duplicate field {name}")
            for item in value if isinstance(value, list) else (value,):
                if field.message_type is not None and item is not None:
                    if not isinstance(item, dict):
                        raise ValueError(f"field {name} must be an object")
                    _check_fields(field.message_type, item)
                elif is_bytes and isinstance(item, str) and not _is_base64(item):
                    raise ValueError(
                        f"invalid value for bytes field {name}: not base64"
                    )


def _is_base64(text: str) -> bool:
    """Accept standard or URL-safe base64, with or without padding."""
    match = _BASE64.fullmatch(text)
    return match is not None and (not match[1] or len(text) % 4 == 0)
