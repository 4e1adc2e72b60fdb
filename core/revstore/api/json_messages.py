"""Conversion between messages and JSON, with protobuf's mapping.

Bytes are base64, numbers of 64 bits are text, names are those of the ``.proto`` files,
defaults are left out. Unknown fields are ignored, as in etcd.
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
"""Marks a duplicate name, which is an error if it is a field."""

_SPACE = re.compile(r"[ \t\r\n]*")
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/]*|[A-Za-z0-9_-]*)(={0,2})")


def to_json(message: Message) -> Any:
    """Convert a message to JSON objects."""
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def to_json_steps(message: Message) -> Steps[Any]:
    """``to_json`` in bounded steps, for messages with many events or pairs."""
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


def from_json(kind: type[M], value: Any) -> M:
    """Convert a JSON object to a message.

    Raises:
        ValueError: it is invalid; the error names the field.
    """
    if not isinstance(value, dict):
        raise ValueError("the request must be a JSON object")
    message = kind()
    try:
        _check(message.DESCRIPTOR, value)
        json_format.ParseDict(value, message, ignore_unknown_fields=True)
    except (json_format.ParseError, RecursionError) as error:
        raise ValueError(str(error)) from error
    return message


def read_values(body: bytes) -> Iterator[Any]:
    """Yield the JSON values of a body.

    Raises:
        ValueError: the next value is not valid JSON.
    """
    text = body.decode()
    position = _skip_space(text, 0)
    while position < len(text):
        try:
            value, position = _DECODER.raw_decode(text, position)
        except RecursionError as error:
            raise ValueError("the JSON is nested too deep") from error
        yield value
        position = _skip_space(text, position)


def write_value(value: Any) -> bytes:
    """Serialize a value as JSON."""
    return msgspec.json.encode(value)


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    assert match is not None, "the pattern also matches an empty string"
    return match.end()


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        names = Counter(name for name, _ in pairs)
        fields |= {name: _DUPLICATE for name, count in names.items() if count > 1}
    return fields


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is no JSON")


_DECODER = json.JSONDecoder(object_pairs_hook=_object, parse_constant=_reject_constant)


def _check(kind: Any, value: dict[str, Any]) -> None:
    """Reject values that the library would misinterpret.

    It drops characters that base64 does not have, so plain text would become another
    key or value; and it takes text for an object with unknown fields.
    """
    for field in kind.fields:
        for name in {field.name, field.json_name}:
            field_value = value.get(name)
            if field_value is _DUPLICATE:
                raise ValueError(f"the field {name} is duplicated")
            for part in (
                field_value if isinstance(field_value, list) else (field_value,)
            ):
                if part is None:
                    continue
                if field.message_type is not None:
                    if not isinstance(part, dict):
                        raise ValueError(f"the field {name} must be an object")
                    _check(field.message_type, part)
                elif (
                    field.type == FieldDescriptor.TYPE_BYTES
                    and isinstance(part, str)
                    and not _is_base64(part)
                ):
                    raise ValueError(
                        f"invalid value for bytes field {name}: not base64"
                    )


def _is_base64(text: str) -> bool:
    """True for base64 of either alphabet, with or without padding."""
    match = _BASE64.fullmatch(text)
    return match is not None and (not match[1] or len(text) % 4 == 0)
