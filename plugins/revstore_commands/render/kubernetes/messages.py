"""Turns Kubernetes' protobuf into the document that its Go types give as JSON."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from revstore_commands.render.kubernetes import wire
from revstore_commands.render.kubernetes.kubectl_yaml import read_float
from revstore_commands.render.kubernetes.leaves import LEAVES, to_base64, to_text
from revstore_commands.render.kubernetes.schema import fields_of, message_of
from revstore_commands.render.kubernetes.wire import DamageError, Raw, last_bytes, split

Document = dict[Any, Any]
"""Fields by name, and those that the table lacks by number."""

GUESSED_DEPTH_MAX = 16
_METADATA = "meta.v1.ObjectMeta"
_ZEROS = {"string": "", "int": 0, "bool": False, "float64": 0, "bytes": None}


def decode_envelope(data: bytes) -> Any:
    """Return the object in a ``runtime.Unknown``. Raises: DamageError."""
    envelope = split(data)
    type_fields = split(last_bytes(envelope, 1))
    api_version, kind = (to_text(last_bytes(type_fields, n)) for n in (1, 2))
    if not kind or 2 not in envelope:
        raise DamageError("the envelope has no kind, or no object")
    body, document = last_bytes(envelope, 2), {"apiVersion": api_version, "kind": kind}
    if last_bytes(envelope, 4) == b"application/json":
        return json.loads(body, parse_float=read_float) | document
    if message := message_of(api_version, kind):
        return _message(message, body) | document
    fields, known = split(body), Document(document)
    with suppress(DamageError, OverflowError):
        known["metadata"] = _message(_METADATA, last_bytes(fields, 1))
        fields.pop(1, None)
    return known | _by_number(fields, GUESSED_DEPTH_MAX)


def _message(name: str, data: bytes) -> Document:
    found, document = split(data), Document()
    inlined = []
    for number, field in fields_of(name).items():
        raws = found.pop(number, None)
        if raws is None and field.omits_empty:
            continue
        value = _field(field.type, raws) if raws else _zero(field.type)
        if not field.name:
            inlined.append((number, value or {}))
        elif value or not field.omits_empty or field.type[0] == "*":
            document[field.name] = value
    for number, fields in inlined:
        # Each message has its own numbers, so unknown fields stay nested.
        if unknown := {n: fields.pop(n) for n in list(fields) if isinstance(n, int)}:
            document[number] = unknown
        document |= fields
    return document | _by_number(found, GUESSED_DEPTH_MAX) if found else document


def _field(type_name: str, raws: list[Raw]) -> Any:
    if type_name.startswith("[]"):
        item = type_name[2:]
        items = _unpack(raws) if item in ("int", "bool") else raws
        return [_value(item, raw) for raw in items]
    if type_name.startswith("{}"):
        item, entries = type_name[2:], (split(wire.as_bytes(raw)) for raw in raws)
        absent: Raw = 0 if item in ("int", "bool") else b""
        return {
            to_text(last_bytes(entry, 1)): _value(item, entry.get(2, [absent])[-1])
            for entry in entries
        }
    return _value(type_name, raws[-1])


def _value(type_name: str, raw: Raw) -> Any:
    type_name = type_name.removeprefix("*")
    if leaf := LEAVES.get(type_name):
        return leaf(raw)
    document = _message(type_name, wire.as_bytes(raw))
    if (
        ".JSONSchemaPropsOr" in type_name
    ):  # A union: JSON has only the part that is set.
        return document.get("Property") or _union_part(document)
    return document


def _union_part(union: Document) -> Any:
    if union.get("JSONSchemas"):
        return union["JSONSchemas"]
    return union.get("Allows") if union["Schema"] is None else union["Schema"]


def _zero(type_name: str) -> Any:
    if type_name[0] in "*[{":
        return None
    return _ZEROS[type_name] if type_name in _ZEROS else _value(type_name, b"")


def _unpack(raws: list[Raw]) -> Iterator[int]:
    """Yield the numbers of a list, whether it is packed or not."""
    for raw in raws:
        if isinstance(raw, int):
            yield raw
            continue
        at = 0
        while at < len(raw):
            number, at = wire.read_int64(raw, at)
            yield number


def _by_number(fields: dict[int, list[Raw]], depth: int) -> Document:
    guesses = {n: [_guess(raw, depth) for raw in raws] for n, raws in fields.items()}
    return {n: each[0] if len(each) == 1 else each for n, each in guesses.items()}


def _guess(raw: Raw, depth: int) -> Any:
    """Return a field of unknown type as a number, a line, a message, text or base64."""
    if isinstance(raw, int):
        return raw
    text = raw.decode(errors="surrogateescape")
    if text.isprintable():
        return text
    if depth:
        with suppress(DamageError):
            return _by_number(split(raw), depth - 1)
    return text if "".join(text.split()).isprintable() else to_base64(raw)
