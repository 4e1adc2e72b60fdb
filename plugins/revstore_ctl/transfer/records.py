"""The records of an export, and their form as JSON lines."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from revstore.client.raw import INT64_MAX
from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import did_you_mean, lookalike_hint
from revstore.proto.kv_pb2 import KeyValue

REVISION_FIELDS = ("create_revision", "mod_revision", "version")
"""Exported for information. An import gets new revisions."""
_FIELDS = {"key", "key_base64", "value", "value_base64", "lease", *REVISION_FIELDS}
_EXAMPLE = 'each line must be an object such as {"key": "a", "value": "1"}'


class Record(NamedTuple):
    """A key to import."""

    number: int
    """Its line or row, starting at 1."""
    key: bytes
    value: bytes
    lease: int


def encode_line(pair: KeyValue) -> bytes:
    """Return a pair as a line of ASCII, which no editor or shell will convert."""
    fields: dict[str, Any] = {}
    for name, raw in (("key", pair.key), ("value", pair.value)):
        try:
            fields[name] = raw.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(raw).decode()
    for name in REVISION_FIELDS:
        fields[name] = getattr(pair, name)
    if pair.lease:
        fields["lease"] = f"{pair.lease:x}"
    return f"{json.dumps(fields)}\n".encode()


def decode_lines(lines: Iterable[str], source: str) -> Iterator[Record]:
    """Yield the record of each line that is not blank. Raises: ConfigError."""
    decoder = json.JSONDecoder(object_pairs_hook=_unique_fields)
    for number, line in enumerate(lines, start=1):
        if not (text := line.strip()):
            continue
        try:
            yield make_record(number, decoder.decode(text))
        except json.JSONDecodeError as exc:
            column = exc.pos + 1 + len(line) - len(line.lstrip())
            problem = f"invalid JSON at column {column}: {exc.msg.removesuffix(' at')}"
            raise ConfigError(
                f"{source}, line {number}: {problem}{_cause(text)}"
            ) from exc
        except (ValueError, RecursionError) as exc:
            raise ConfigError(f"{source}, line {number}: {exc}") from exc


def make_record(number: int, fields: object) -> Record:
    """Validate a line's or a row's fields. Raises: ValueError."""
    if not isinstance(fields, dict):
        advice = "; convert an array with jq -c '.[]'" * isinstance(fields, list)
        raise ValueError(_EXAMPLE + advice)
    if unknown := fields.keys() - _FIELDS:
        name = min(unknown)
        advice = did_you_mean(name, _FIELDS) or "; the fields are key, value and lease"
        raise ValueError(f"unknown field {name!r}{advice}")
    if not (key := _bytes_field(fields, "key")):
        raise ValueError("the key is empty")
    return Record(
        number, key, _bytes_field(fields, "value"), _lease(fields.get("lease"))
    )


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        raise ValueError("a field appears twice")
    return fields


def _bytes_field(fields: dict[str, Any], name: str) -> bytes:
    content, encoded = fields.get(name), fields.get(f"{name}_base64")
    if encoded is not None:
        try:
            raw = base64.b64decode(encoded, validate=True)
        except (ValueError, TypeError):
            raise ValueError(f"{name}_base64 is not valid base64") from None
        # ``get -w json`` prints both. If they differ, someone has edited one of them.
        if content not in (None, raw.decode(errors="backslashreplace")):
            raise ValueError(f"{name} and {name}_base64 differ; remove one of them")
        return raw
    if isinstance(content, bytes):
        return content
    if content is None:
        raise ValueError(f"the {name} is missing")
    if not isinstance(content, str):
        raise ValueError(f"the {name} must be a string; put it in quotes")
    try:
        return content.encode()
    except UnicodeEncodeError:
        raise ValueError(
            f"the {name} is not valid Unicode; use {name}_base64"
        ) from None


def _lease(field: object) -> int:
    """Accept hexadecimal text, as ``ctl`` prints it, or an integer."""
    with suppress(ValueError):
        lease = int(field or "0", 16) if isinstance(field, str | None) else field
        if type(lease) is int and -INT64_MAX - 1 <= lease <= INT64_MAX:
            return lease
    raise ValueError("the lease must be a hexadecimal ID in quotes")


def _cause(text: str) -> str:
    if text.startswith("```"):
        return "; remove the Markdown fence"
    if text.startswith(("#", "//")):
        return "; JSON has no comments"
    if re.search(r",\s*}$", text):
        return "; remove the comma before the closing brace"
    if text in ("[", "{") or text.endswith("},"):
        return "; put each object on one line, with jq -c, or jq -c '.[]' for an array"
    return lookalike_hint(text) or f"; {_EXAMPLE}"
